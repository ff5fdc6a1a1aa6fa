from django.http import HttpResponse
from django.urls import path

from .models import Order
from .tasks import ship


def order(request):
    job = ship.submit(Order.objects.create().pk, key=request.GET["key"])
    if "fail" in request.GET:
        raise RuntimeError("payment declined")
    return HttpResponse(job.id)


urlpatterns = [path("order", order)]
