"""django-celery-beat, django-celery-results and django-structlog in one project."""

import os
from collections import Counter

import common
import django
import structlog
from django.apps import apps
from django.core.management import call_command
from django_structlog.celery.steps import DjangoStructLogInitStep

from celery import Celery

os.environ["DJANGO_SETTINGS_MODULE"] = "django_settings"
app = Celery(broker=common.URLS["broker"], backend="django-db")
app.conf.result_extended = True
app.steps["worker"].add(DjangoStructLogInitStep)
run_canvases = common.canvas_runner(app, lambda name: structlog.get_logger().info(name))


def note_log(logger, level, event):
    if "request_id" in event:
        common.note(event["event"], event["request_id"], "parent_task_id" in event)
    raise structlog.DropEvent


structlog.configure(processors=[structlog.contextvars.merge_contextvars, note_log])


@app.task(name="tick")
def tick(number):
    return number


def main():
    django.setup()
    call_command("migrate", verbosity=0)
    call_command("flush", interactive=False)
    worker = common.start_worker()
    beat = common.start("beat", "-S", "django", "--max-interval=1")
    with structlog.contextvars.bound_contextvars(request_id="r1"):
        run_canvases()
    interval, periodic = (
        apps.get_model("django_celery_beat", name) for name in ("IntervalSchedule", "PeriodicTask")
    )
    every = interval.objects.create(every=1, period="seconds")
    periodic.objects.create(name="each second", task="tick", args="[7]", interval=every)
    rows = apps.get_model("django_celery_results.TaskResult").objects
    common.until(lambda: rows.filter(task_name="tick").count() >= 2)
    common.stop(beat)
    common.stop(worker)
    fields = "task_name", "status", "result", "task_args", "worker", "periodic_task_name"
    return {
        "rows": sorted(set(map(str, rows.values_list(*fields)))),
        "log": Counter(map(str, common.notes())),
    }
