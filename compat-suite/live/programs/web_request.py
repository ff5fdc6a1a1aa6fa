"""Send tasks from a Django view, so that middleware applies."""

from django.http import HttpResponse
from django.test import Client
from django.urls import path


def send_task(request):
    response = HttpResponse()
    response.result = request.META["signature"].delay()
    return response


urlpatterns = [path("send", send_task)]


def sender(headers):
    return lambda signature: Client().get("/send", headers=headers, signature=signature).result
