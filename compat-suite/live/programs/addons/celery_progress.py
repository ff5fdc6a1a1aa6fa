"""What the progress endpoint answers for a task in each state."""

import common
import django_project
import scenario
from celery_progress.backend import ProgressRecorder
from django.test import Client
from django.urls import include, path

app = django_project.celery_app(INSTALLED_APPS=["celery_progress"])
urlpatterns = [path("progress/", include("celery_progress.urls"))]


def progress(task_id):
    response = Client(raise_request_exception=False).get(f"/progress/{task_id}/")
    return response.json() if response.status_code == 200 else response.status_code


def report(task):
    if task.request.retries:
        common.note(progress(task.request.id))
    ProgressRecorder(task).set_progress(1, 4, task.name)


scenario.define_tasks(app, report)


def main():
    django_project.set_up()
    worker = scenario.start_worker()
    revoked = scenario.terminate_one(app)
    seen = scenario.run(app, worker, while_busy=lambda: progress(scenario.started("slow")))
    ended = {name: progress(scenario.started(name)) for name in scenario.NAMES}
    return {**seen, **ended, "revoked": progress(revoked.id), "retrying": common.notes()}
