"""Rows of PeriodicTask, polled at chosen times."""

from datetime import datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest
import reports  # noqa: F401
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.core.management import call_command
from django.db import OperationalError, connection
from django.test import Client, override_settings
from starlette.testclient import TestClient

from taskmq import Middleware
from taskmq.integrations.django import app
from taskmq.integrations.django.beat import models
from taskmq.integrations.django.beat.models import PeriodicTask
from taskmq.integrations.django.beat.source import PeriodicTaskSource
from taskmq.integrations.django.results.models import TaskResult
from taskmq.integrations.django.results.recorder import ResultExpiry
from taskmq.schedule import every
from taskmq.scheduler import Scheduler, Schedules
from taskmq.testing import worker_for
from taskmq.web import create_app

START = datetime(2090, 1, 1, tzinfo=timezone.utc)
ADMIN = "/admin/django_celery_beat/periodictask/"


class Submitted(Middleware):
    def __init__(self):
        self.calls = {}

    def after_submit(self, call, job_id):
        self.calls[job_id] = call


SUBMITTED = Submitted()
app.add_middleware(SUBMITTED)
call_command("migrate", verbosity=0)


@pytest.fixture
def poll():
    """Polls at a time after START, and returns the calls of the new jobs."""
    PeriodicTask.objects.all().delete()
    source = PeriodicTaskSource(app)

    def at(**delta):
        before = set(SUBMITTED.calls)
        source.poll((START + timedelta(**delta)).timestamp())
        return [call for job_id, call in SUBMITTED.calls.items() if job_id not in before]

    return at


@pytest.fixture
def client():
    client = Client()
    client.force_login(User.objects.get_or_create(is_superuser=True, is_staff=True)[0])
    return client


def add(name="row", **fields):
    if not fields.keys() & {"crontab", "clocked", "solar", "interval"}:
        fields["interval"] = models.IntervalSchedule.objects.create(every=1, period="hours")
    row = PeriodicTask.objects.create(name=name, **{"task": "reports.report", **fields})
    PeriodicTask.objects.filter(pk=row.pk).update(date_changed=START)
    return row


def crontab(**fields):
    return models.CrontabSchedule.objects.create(**fields)


def test_the_dashboard_lists_rows_and_runs_one(poll):
    add("hourly")
    add("off", enabled=False)
    add("wrong", args="[1, 2, 3, 4]")
    web = TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1))
    rows = {each["name"]: each for each in web.get("/api/schedules").json()["schedules"]}
    assert [rows[name]["state"] for name in ("hourly", "off", "wrong")] == [
        "active",
        "inactive",
        "broken",
    ]
    assert rows["hourly"]["next_runs"] == [(START + timedelta(hours=1)).timestamp()]
    job = web.post("/api/schedules/run", json={"name": "hourly"}).json()["job"]
    assert SUBMITTED.calls[job].task.name == "reports.report"
    web.app.state.sampler.stop()


def test_an_interval_counts_from_the_last_run_and_missed_runs_become_one(poll):
    row = add()
    assert str(row.schedule) == "every hour"
    assert [len(poll(minutes=n)) for n in (59, 60, 61, 630, 689, 690)] == [0, 1, 0, 1, 0, 1]
    row.refresh_from_db()
    assert (row.total_run_count, row.last_run_at) == (3, START + timedelta(minutes=690))


def test_a_run_between_two_polls_reads_no_other_row(poll):
    add("often", interval=models.IntervalSchedule.objects.create(every=1, period="seconds"))
    assert poll() == []
    add("new", start_time=START)
    assert len(poll(seconds=1)) == 1
    assert len(poll(seconds=2)) == 2


def test_a_crontab_uses_its_zone_and_needs_both_day_fields(poll):
    fields = {"minute": 0, "hour": 9, "day_of_month": 13, "day_of_week": "friday"}
    add(crontab=crontab(**fields, timezone=ZoneInfo("Asia/Tokyo")))
    assert PeriodicTask.objects.get().crontab.timezone == ZoneInfo("Asia/Tokyo")
    assert not poll(days=12, seconds=-1)
    assert len(poll(days=12)) == 1
    assert not poll(days=60)


def test_a_clocked_task_runs_once_and_can_be_enabled_again(poll):
    clocked = models.ClockedSchedule.objects.create(clocked_time=START + timedelta(hours=1))
    row = add(clocked=clocked, one_off=True)
    assert [len(poll(hours=n)) for n in (0, 2, 3)] == [0, 1, 0]
    row.refresh_from_db()
    assert not row.enabled
    row.enabled = True
    row.save()
    assert [len(poll(hours=n)) for n in (4, 5)] == [1, 0]


def test_a_one_off_task_that_celery_has_run_does_not_run_again(poll):
    add(one_off=True, total_run_count=1, last_run_at=START)
    assert not poll(days=1)


def test_start_time_and_expires_bound_the_runs(poll):
    add(start_time=START + timedelta(hours=5), expires=START + timedelta(hours=7))
    assert [len(poll(hours=n)) for n in (4, 5, 6, 7)] == [0, 1, 1, 0]
    assert not PeriodicTask.objects.get().enabled


def test_a_crontab_waits_for_its_first_match_after_start_time(poll):
    add(crontab=crontab(minute=30), start_time=START + timedelta(hours=5))
    assert [len(poll(minutes=n)) for n in (270, 300, 330)] == [0, 0, 1]


def test_a_run_has_the_arguments_and_options_of_its_row(poll):
    fields = {"args": '["monday"]', "kwargs": '{"copies": 2}', "headers": '{"tenant": "a"}'}
    add(**fields, queue="print", priority=3, expire_seconds=60)
    (call,) = poll(hours=1)
    assert (call.args, call.kwargs) == (("monday",), {"copies": 2})
    assert (call.with_.queue, call.with_.priority, call.with_.expires) == ("print", -3, 60)
    assert call.with_.headers.items() >= {"tenant": "a", "periodic_task_name": "row"}.items()


def test_bad_rows_are_reported_once_and_stop_no_other_row(poll, caplog):
    add("json", args="[1,")
    add("arguments", args="[1, 2, 3]")
    add("cron", crontab=crontab(minute=61))
    add("zone", crontab=crontab(timezone="Mars/Base"))
    add("sun", solar=models.SolarSchedule.objects.create(latitude=1, longitude=1))
    add("exchange", exchange="media", routing_key="video")
    add("huge", interval=models.IntervalSchedule.objects.create(every=2**31 - 1, period="days"))
    add("celery.backend_cleanup", task="celery.backend_cleanup")
    add("good")
    assert [len(poll(hours=n)) for n in (1, 2)] == [1, 1]
    reported = [each.args[0] for each in caplog.records if each.levelname == "ERROR"]
    assert sorted(reported) == ["arguments", "cron", "exchange", "huge", "json", "sun", "zone"]


def test_a_run_that_could_not_be_recorded_is_not_repeated(poll):
    def refuse_updates(execute, sql, *rest):
        if sql.startswith("UPDATE"):
            raise OperationalError("the database is gone")
        return execute(sql, *rest)

    add()
    before = len(SUBMITTED.calls)
    with connection.execute_wrapper(refuse_updates), pytest.raises(OperationalError):
        poll(hours=1)
    poll(hours=1, seconds=2)
    assert len(SUBMITTED.calls) == before + 1
    assert PeriodicTask.objects.get().total_run_count == 1


@pytest.mark.parametrize(("name", "row"), [("named", "named"), ("x", "reports.report('x')")])
def test_the_row_of_a_schedule_in_code_only_switches_it(poll, name, row):
    app.schedule(every("reports.report", seconds=10**9, name=name, args=[name]))
    Scheduler(app).run_once()
    add(row, args=f'["{name}"]')
    for enabled in (True, False, True):
        PeriodicTask.objects.update(enabled=enabled)
        assert not poll(days=1)
        assert Schedules(app).get(name).entry.is_active == enabled


def test_a_row_needs_exactly_one_rule(poll):
    with pytest.raises(ValidationError, match="exactly one"):
        PeriodicTask.objects.create(name="none", task="reports.report")


def test_the_admin_validates_adds_and_runs_a_task(poll, client):
    form = {"name": "<b>", "task": "reports.report", "crontab": crontab().pk, "enabled": "on"}
    assert b"args must be a JSON array" in client.post(f"{ADMIN}add/", form | {"args": "3"}).content
    assert client.post(f"{ADMIN}add/", form).status_code == 302
    before = len(SUBMITTED.calls)
    action = {"action": "run_tasks", "_selected_action": PeriodicTask.objects.get().pk}
    assert b"&lt;b&gt;: submitted job" in client.post(ADMIN, action, follow=True).content
    assert len(SUBMITTED.calls) == before + 1


def test_the_admin_says_why_a_task_cannot_run(poll, client):
    add(crontab=crontab(hour=25))
    assert b"Cannot run: crontab: &#x27;25&#x27; in hour" in client.get(ADMIN).content


def test_results_are_shown_in_the_admin_until_they_expire(client):
    old, new = (TaskResult.objects.create(task_id=name) for name in ("old", "new"))
    TaskResult.objects.filter(pk=old.pk).update(date_done=new.date_done - timedelta(days=2))
    ResultExpiry(app).poll(0)
    assert list(TaskResult.objects.all()) == [new]
    for page in ("", f"{new.pk}/change/"):
        assert b"PENDING" in client.get(f"/admin/django_celery_results/taskresult/{page}").content


@pytest.mark.parametrize("has_arguments", [False, True])
def test_the_admin_masks_a_secret_in_a_result(client, has_arguments):
    link = app.task(name=f"link{has_arguments}")(lambda user, token: f"/reset/{token} for {user}")
    with override_settings(CELERY_RESULT_EXTENDED=has_arguments), worker_for(app) as worker:
        job = link.delay("ann", "plum-7731")
        worker.run_until_idle()
    row = TaskResult.objects.get(task_id=job.id)
    page = client.get(f"/admin/django_celery_results/taskresult/{row.pk}/change/").content
    assert "plum-7731" in row.result
    assert b"plum-7731" not in page
    assert b"/reset/*** for ann" in page


def test_a_schedule_in_code_continues_from_its_row(poll):
    now = datetime.now(timezone.utc)
    app.schedule(every("reports.report", seconds=3600, from_last_run=True, name="continued"))
    Scheduler(app).run_once()
    add("continued", last_run_at=now - timedelta(minutes=20))
    poll()
    assert Schedules(app).get("continued").next_run == now + timedelta(minutes=40)


@pytest.mark.parametrize("zone", ["Asia/Shanghai", "America/Chicago"])
@pytest.mark.parametrize("is_tz_aware", [True, False])
def test_naive_times_are_in_utc_only_without_tz_aware(poll, zone, is_tz_aware):
    def naive(instant, tz=None):
        tz = tz or (ZoneInfo(zone) if is_tz_aware else timezone.utc)
        return instant.astimezone(tz).replace(tzinfo=None)

    def ran(**delta):
        return sorted(call.with_.headers["periodic_task_name"] for call in poll(**delta))

    with override_settings(USE_TZ=False, TIME_ZONE=zone, DJANGO_CELERY_BEAT_TZ_AWARE=is_tz_aware):
        hourly = models.IntervalSchedule.objects.create(every=1, period="hours")
        half = naive(START + timedelta(minutes=30))
        clocked = models.ClockedSchedule.objects.create(clocked_time=half)
        for name, fields in {
            "hourly": {"interval": hourly, "last_run_at": naive(START)},
            "starts": {"interval": hourly, "start_time": half, "one_off": True},
            "expires": {"interval": hourly, "expires": half},
            "clocked": {"clocked": clocked, "one_off": True},
        }.items():
            PeriodicTask.objects.create(name=name, task="reports.report", **fields)
        PeriodicTask.objects.update(date_changed=naive(START, ZoneInfo(zone)))
        assert ran(minutes=29) == []
        assert ran(minutes=30) == ["clocked", "starts"]
        for hours in range(1, 12):
            assert ran(hours=hours, minutes=-1) == []
            assert ran(hours=hours) == ["hourly"]
        last = PeriodicTask.objects.get(name="hourly").last_run_at
        assert last == naive(START + timedelta(hours=11))


@pytest.mark.parametrize("zone", ["Asia/Shanghai", "America/Chicago"])
def test_a_last_run_that_an_earlier_release_wrote_in_local_time_is_kept(poll, zone):
    local = START.astimezone(ZoneInfo(zone)).replace(tzinfo=None)
    with override_settings(USE_TZ=False, TIME_ZONE=zone, DJANGO_CELERY_BEAT_TZ_AWARE=False):
        hourly = models.IntervalSchedule.objects.create(every=1, period="hours")
        PeriodicTask.objects.create(
            name="row", task="reports.report", interval=hourly, last_run_at=local
        )
        assert not poll(minutes=59)
        assert poll(hours=1)
