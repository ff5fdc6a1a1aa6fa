from django.http import JsonResponse

from celery.result import AsyncResult

from .tasks import total


def start(request):
    job = total.delay(request.GET.getlist("price"))
    return JsonResponse({"id": job.id})


def status(request, job):
    result = AsyncResult(job)
    if not result.ready():
        return JsonResponse({"done": False})
    return JsonResponse({"done": True, "value": result.get()})
