"""``taskmq_beat_leader`` with real processes and signals."""

from __future__ import annotations

import os
import signal

import pytest

pytestmark = pytest.mark.integration

LEADING, STANDING_BY, SENDING = "Became the leader", "Standing by", "Sending due task tick"

DJANGO = """
import django
from django.conf import settings

settings.configure(
    INSTALLED_APPS=["django_celery_beat"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}},
    USE_TZ=True,
)
django.setup()
app.conf.taskmq_beat_leader = True
app.conf.beat_scheduler = "django_celery_beat.schedulers:DatabaseScheduler"
"""
CREATE = """
import datetime, proj
from django.core.management import call_command
from django.utils.timezone import now
from django_celery_beat.models import IntervalSchedule, PeriodicTask

call_command("migrate", verbosity=0)
for name, seconds in ("tick", 1), ("daily", 86_400):
    PeriodicTask.objects.create(
        name=name,
        task="proj.add",
        interval=IntervalSchedule.objects.create(every=seconds, period="seconds"),
        last_run_at=now() - datetime.timedelta(days=2),
    )
print(0)
"""


def test_django_celery_beat_survives_a_killed_leader(program):
    pytest.importorskip("django_celery_beat")
    program.add_to_tasks(DJANGO)
    program.ask(CREATE)
    first = program.beat()
    first.wait_for("Sending due task daily")
    second = program.beat()
    second.wait_for(STANDING_BY)
    first.wait_for(SENDING)
    assert SENDING not in second.output
    first.kill()
    second.wait_for(SENDING)
    assert second.stop() == os.EX_OK
    assert "Sending due task daily" not in second.output


def test_an_embedded_beat_replaces_a_frozen_leader_and_hands_back(program, redis_url):
    program.environment["CELERY_BROKER_URL"] = redis_url
    program.add_to_tasks("""
        app.conf.taskmq_beat_leader = True
        app.conf.beat_scheduler = "celery.beat:Scheduler"
        app.conf.beat_schedule = {"tick": {"task": "proj.add", "schedule": 0.2, "args": (1, 2)}}
    """)
    beat = program.beat()
    beat.wait_for(SENDING)
    worker = program.worker("-B", "-P", "threads", "-l", "INFO")
    worker.wait_for(STANDING_BY)
    beat.send(signal.SIGSTOP)
    worker.wait_for(LEADING)
    worker.wait_for(SENDING)
    beat.send(signal.SIGCONT)
    beat.wait_for("No longer the leader")
    assert worker.stop() == os.EX_OK
    beat.wait_for(LEADING)
    beat.wait_for(SENDING)
    assert beat.stop() == os.EX_OK
    assert "Traceback" not in beat.output + worker.output


@pytest.mark.parametrize("command", [("beat",), ("worker", "-B")])
def test_the_setting_is_refused_without_a_store(program, command):
    program.add_to_tasks("app.conf.taskmq_beat_leader = True")
    done = program.celery("-A", "proj", *command, CELERY_BROKER_URL="amqp://127.0.0.1:1//")
    assert done.returncode != 0
    assert "taskmq_beat_leader needs a store" in done.stderr
    assert "Traceback" not in done.stderr
