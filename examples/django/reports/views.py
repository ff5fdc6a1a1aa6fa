from django.db import transaction
from django.http import Http404, HttpRequest, JsonResponse
from django.views.decorators.http import require_GET, require_POST

from taskmq.integrations.django import app

from .models import Report
from .tasks import render_report


@require_POST
def create_report(request: HttpRequest, pages: int) -> JsonResponse:
    with transaction.atomic():  # The job starts only after the report is committed.
        report = Report.objects.create(pages=pages)
        job = render_report.delay(report.pk)
    return JsonResponse({"job": job.id}, status=202)


@require_GET
def job_status(request: HttpRequest, job_id: str) -> JsonResponse:
    job = app.result(job_id)
    state, progress = job.state, job.progress
    if state == "UNKNOWN":
        raise Http404("no such job")
    return JsonResponse(
        {
            "state": state,
            "progress": progress and progress.meta,
            "result": job.get() if state == "SUCCEEDED" else None,
        }
    )
