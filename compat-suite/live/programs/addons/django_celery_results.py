"""The rows that the ``django-db`` result backend writes."""

import django_project
import scenario
from django.apps import apps

app = django_project.celery_app(
    INSTALLED_APPS=["django_celery_results"],
    CELERY_RESULT_BACKEND="django-db",
    CELERY_RESULT_EXTENDED=True,
    CELERY_TASK_TRACK_STARTED=True,
)
scenario.define_tasks(app)
urlpatterns = []
FIELDS = ("task_name", "status", "result", "task_args", "task_kwargs", "worker", "meta")


def rows():
    return scenario.in_order(
        {
            **{field: getattr(row, field) for field in FIELDS},
            "result": None if row.status == "STARTED" else row.result,
            "error": (row.traceback or "").splitlines()[-1:],
            "has a start time": bool(row.date_started),
        }
        for row in apps.get_model("django_celery_results.TaskResult").objects.all()
    )


def main():
    django_project.set_up()
    seen = scenario.run(app, while_busy=lambda: [r for r in rows() if r["task_name"] == "slow"])
    return {**seen, "rows": rows()}
