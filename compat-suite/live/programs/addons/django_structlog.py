"""The log events of each task, with the id of the request that sent it."""

import common
import django_project
import scenario
import structlog
import web_request
from django_structlog.celery.steps import DjangoStructLogInitStep

app = django_project.celery_app(
    INSTALLED_APPS=["django_structlog"],
    MIDDLEWARE=["django_structlog.middlewares.RequestMiddleware"],
    DJANGO_STRUCTLOG_CELERY_ENABLED=True,
    DJANGO_STRUCTLOG_TRUST_UPSTREAM_REQUEST_ID=True,
)
app.steps["worker"].add(DjangoStructLogInitStep)
scenario.define_tasks(app)
urlpatterns = web_request.urlpatterns


def note_event(logger, level, event):
    if event["event"].startswith("task_"):
        common.note({**event, "level": level, "duration_ms": "duration_ms" in event})
    raise structlog.DropEvent


structlog.configure(processors=[structlog.contextvars.merge_contextvars, note_event])


def main():
    django_project.set_up()
    worker = scenario.start_worker()
    scenario.terminate_one(app)
    seen = scenario.run(app, worker, web_request.sender({"X-Request-ID": "r1"}))
    return {**seen, "log": scenario.in_order(event for (event,) in common.notes())}
