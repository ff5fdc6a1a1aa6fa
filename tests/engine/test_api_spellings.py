"""Alternative spellings in the native API: each works, or its error names what to use."""

import datetime
import json
import sys
import threading
import types
import zoneinfo

import pytest
from tests.launcher import run_command

from taskmq import App, Config, ConfigError, Retry, TaskHandle
from taskmq.base.clock import SystemClock
from taskmq.schedule import at, cron, every
from taskmq.scheduler import Scheduler, Schedules
from taskmq.testing import (
    TransportWrapper,
    freeze_time,
    isolated,
    transport_conformance,
    worker_for,
)
from taskmq.transports.amqp.options import parse as parse_amqp
from taskmq.transports.memory import MemoryTransport
from taskmq.transports.postgres.options import parse as parse_postgres
from taskmq.worker import Worker, WorkerHook
from taskmq.workflow import Workflow


def double(number):
    return number * 2


@pytest.mark.parametrize("result", [None, "memory://"])
def test_result_may_be_unset_or_repeat_the_transport(result):
    app = App(Config(transport="memory://", result=result, eager=True))
    assert app.task(double).delay(2).get() == 4


def test_a_separate_result_store_is_refused_without_its_password():
    with pytest.raises(ConfigError, match="remove result= and set transport=") as raised:
        Config(result="redis://:hunter2@cache/1", result_ttl=3600)
    assert "hunter2" not in str(raised.value)


def test_a_transport_instance_is_used_and_never_closed():
    store = MemoryTransport(SystemClock())
    with App(Config(transport=store)) as app:
        handle = app.task(double).delay(2)
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert (app.transport, handle.get(0)) == (store, 4)
    assert app.config != Config(transport=MemoryTransport(SystemClock()))


@pytest.mark.parametrize("setting", ["poll_interval", "max_poll_interval"])
def test_polling_finds_a_job_that_the_store_does_not_announce(setting):
    class Silent(TransportWrapper):
        def listen(self, *args, **kwargs):
            return MemoryTransport(SystemClock()).listen(*args, **kwargs)

        def exchange(self, settlements=(), reservation=None):
            found = super().exchange(settlements, reservation)
            checks.release()
            return found

    checks = threading.Semaphore(0)
    store = MemoryTransport(SystemClock())
    app = App(Config(transport=Silent(store), **{setting: 0.01}))
    task = app.task(double)
    worker = Worker(app, hook=WorkerHook())
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        assert all(checks.acquire(timeout=8) for _ in range(20))
        assert task.delay(2).wait(timeout=30, poll=0.01) == "SUCCEEDED"
    finally:
        worker.stop()
        thread.join()


def test_prefix_separates_applications_on_redis(redis_url):
    with App(Config(transport=f"{redis_url}?prefix=one")) as one:
        job = one.task(double).delay(2).id
    for query, state in [("namespace=one", "QUEUED"), ("prefix=two", "UNKNOWN")]:
        with App(Config(transport=f"{redis_url}?{query}")) as other:
            assert other.result(job).state == state


def test_prefix_is_accepted_by_postgres_and_amqp():
    assert parse_postgres("postgresql://db/jobs?prefix=app1_").schema == "app1_"
    assert parse_amqp("amqp://mq/?state=sqlite:///a.db&prefix=app1").namespace == "app1"
    with pytest.raises(ConfigError, match="prefix and schema"):
        parse_postgres("postgresql://db/jobs?prefix=a&schema=b")


def test_retry_accepts_the_name_default():
    assert App().task(retry="default")(double).policy.retry == Retry()
    with pytest.raises(ConfigError, match=r"a Retry or a name in .* got 'slow'"):
        App().task(retry="slow")(double)


@pytest.mark.parametrize("name", ["json", "msgspec"])
def test_a_task_accepts_built_in_serializers(name):
    assert App(Config(eager=True)).task(serializer=name)(double).delay([1]).get() == [1, 1]


@pytest.mark.parametrize(("name", "advice"), [("pickle", "register_codec"), ("typed", "Config")])
def test_unsupported_task_serializers_are_refused(name, advice):
    with pytest.raises(ConfigError, match=advice):
        App().task(serializer=name)(double)


def test_a_schedule_may_name_its_task_without_the_module():
    app = App(Config(transport="memory://"))
    for name in ("shop.tidy", "shop.report", "bank.report"):
        app.task(name=name)(lambda: None)
    app.schedule(every("tidy", seconds=300), every("report", seconds=300))
    with freeze_time() as clock, worker_for(app) as worker:
        Scheduler(app).run_once()
        clock.advance(300)
        Scheduler(app).run_once()
        assert [job.task for job in worker.jobs()] == ["shop.tidy"]
    assert "bank.report, shop.report" in Schedules(app).get("report").entry.disabled


def test_plugins_can_be_given_as_a_list():
    plugin = types.ModuleType("company.mq")
    plugin.register = lambda plugins: None
    app = App()
    app.load_plugins([plugin])
    assert app.plugins.loaded == ["company.mq"]


def test_fail_at_crashes_the_worker():
    app = App(Config(transport="memory://"))
    task = app.task(double)
    with freeze_time(), worker_for(app, fail_at={"double": 1}) as worker:
        handle = task.delay(2)
        worker.advance(app.config.lease + 1)
    assert (worker.crashes, handle.get(0), handle.info["deliveries"]) == (1, 4, 2)


@pytest.mark.parametrize("url", ["memory://", "sqlite:///{}/jobs.db"])
def test_freeze_time_moves_an_open_store(url, tmp_path):
    with App(Config(transport=url.format(tmp_path))) as app:
        task = app.task(double)
        assert app.transport.stats() == []
        with freeze_time("2040-01-01T00:00:00Z") as clock, worker_for(app) as worker:
            handle = task.submit(2, eta=3600)
            worker.run_until_idle(timeout=7200)
            assert handle.state == "QUEUED"
            clock.advance(3600)
            worker.run_until_idle()
            finished = datetime.datetime(2040, 1, 1, 1, tzinfo=datetime.timezone.utc)
            assert handle.info["finished_at"] == finished.timestamp()
        assert app._runtime.clock.now() < clock.now() - 3600


def test_transport_conformance_names_the_broken_cases(monkeypatch):
    class Forgetful(TransportWrapper):
        def get(self, job_ids):
            return [None for _ in job_ids]

    from taskmq.testing.conformance import enqueue, suite

    monkeypatch.setattr(suite, "FACETS", (enqueue,))
    assert transport_conformance(lambda name, clock: MemoryTransport(clock)).outcomes
    with pytest.raises(AssertionError, match=r"cases failed:\n  enqueue"):
        transport_conformance(lambda name, clock: Forgetful(MemoryTransport(clock)))
    with pytest.raises(ConfigError, match=r"\(name, clock\)"):
        transport_conformance(lambda: None)


APP = """
from taskmq import App, Config
app = App(Config(transport="sqlite:///jobs.db"))
app.task(name="tidy")(lambda: None)
"""
EVERY = "from taskmq.schedule import every\n"
IN_A_LIST = EVERY + "plan = [every('tidy', seconds=300)]"
ON_THE_APP = EVERY + "from shop import app\napp.schedule(every('tidy', seconds=300))"


@pytest.fixture
def taskmq(tmp_path):
    (tmp_path / "shop.py").write_text(APP)

    def run(line):
        command = [sys.executable, "-m", "taskmq", *line.split()]
        return run_command(command, cwd=tmp_path, timeout=60, preload="taskmq")

    return run


@pytest.mark.parametrize(
    ("text", "options"),
    [
        (IN_A_LIST, "--app shop:app --schedule plans:plan --poll 1"),
        (ON_THE_APP, "--app shop:app --schedule plans.py"),
        (ON_THE_APP, "--schedule plans.py"),
    ],
    ids=["list", "app and file", "file"],
)
def test_schedules_of_a_file_survive_the_apps_own_scheduler(taskmq, tmp_path, text, options):
    (tmp_path / "plans.py").write_text(text)
    assert taskmq(f"beat --once {options}").returncode == 0
    assert taskmq("beat --once --app shop:app").returncode == 0
    assert "tidy" in taskmq("schedule list --app shop:app").stdout


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--state beat.json", "kept in the job store"),
        ("--schedule missing.py", "no file 'missing.py'"),
        ("--schedule shop.py", "has no schedules"),
    ],
)
def test_beat_explains_unusable_options(taskmq, options, message):
    done = taskmq(f"beat --app shop:app {options}")
    assert done.returncode == 2
    assert message in done.stderr


def test_workflow_status_is_an_alias_of_show(taskmq, tmp_path):
    with App(Config(transport=f"sqlite:///{tmp_path}/jobs.db")) as app:
        flow = Workflow("report")
        flow.add(app.call("tidy"))
        run = flow.submit()
    shown = taskmq(f"workflow status {run.id} --app shop:app --json")
    assert json.loads(shown.stdout)["name"] == "report"


def test_a_task_handle_is_a_result():
    task = App(Config(eager=True)).task(name="t")(lambda: 1)
    assert isinstance(task.delay(), TaskHandle)


def test_null_events_are_not_written(capsys):
    app = App(Config(eager=True, events="null"))
    assert app.task(name="t")(lambda: 1).delay().get() == 1
    assert not app._runtime.emitter.active
    assert capsys.readouterr() == ("", "")


def test_a_result_ttl_of_none_is_the_default():
    assert Config(result_ttl=None).result_ttl == Config().result_ttl
    assert Config.from_env({"TASKMQ_RESULT_TTL": "none"}).result_ttl == Config().result_ttl
    with pytest.raises(ConfigError, match="result_ttl"):
        Config(transport="memory://", result="memory://", result_ttl=None)


@pytest.mark.parametrize(
    "schedule_of",
    [
        lambda task: cron(task, "0 9 * * *"),
        lambda task: every(task, seconds=60),
        lambda task: at(task, datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone.utc)),
    ],
    ids=["cron", "every", "at"],
)
def test_a_schedule_takes_a_task_or_its_name(schedule_of):
    def report(): ...

    task = App(Config(transport="memory://")).task(name="shop.report")(report)
    assert schedule_of(task) == schedule_of("shop.report")
    with pytest.raises(ConfigError, match="needs a task or a task's name, got <function"):
        schedule_of(report)


def test_a_cron_schedule_takes_a_zone_or_its_name():
    paris = cron("report", "@daily", tz=zoneinfo.ZoneInfo("Europe/Paris"))
    assert paris == cron("report", "@daily", tz="Europe/Paris")
    assert cron("report", "@daily", tz=datetime.timezone.utc).rule.tz == "UTC"
    with pytest.raises(ConfigError, match=r"time zone 'UTC\+02:00' is not known"):
        cron("report", "@daily", tz=datetime.timezone(datetime.timedelta(hours=2)))


def test_cron_with_swapped_arguments_names_their_order():
    with pytest.raises(ConfigError, match="cron takes the task first"):
        cron("@daily", App(Config(transport="memory://")).task(double))


def test_a_wait_in_an_isolated_app_says_to_run_the_worker():
    app = App(Config(transport="sqlite:///never-opened.db"))
    task = app.task(double)
    with isolated(app), pytest.raises(TimeoutError, match=r"call the worker's run_until_idle"):
        task.delay(2).get(timeout=0)
