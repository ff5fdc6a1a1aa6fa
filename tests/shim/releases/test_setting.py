"""How `taskmq_replaces` is given, and what applies while it is unset."""

import pickle
from contextlib import nullcontext
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from zoneinfo import ZoneInfo

import pytest

from celery import Celery, shared_task
from celery._bridge.control.doctor import examine
from celery.events import dispatcher, receiver
from celery.schedules import crontab
from celery.utils.time import adjust_timestamp
from celery.worker import WorkController
from taskmq import ConfigError
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.compat import ConvertedApp, celery_chain, celery_crontab, celery_options
from taskmq.workflow import chord, group

pytestmark = pytest.mark.unit
FORGOTTEN = {"CELERY_DEFAULT_QUEUE": "forgotten", "CELERY_BROKER_URL": "memory://"}
either_app = pytest.mark.parametrize("kind", [Celery, ConvertedApp])


@pytest.fixture(autouse=True)
def no_variable(monkeypatch):
    monkeypatch.delenv("TASKMQ_REPLACES", raising=False)


def new_app(source, kind=Celery, **options):
    if kind is Celery:
        options["set_as_current"] = False
    app = kind("shop", **options)
    app.config_from_object(SimpleNamespace(**source), namespace="CELERY")
    return app


def tokyo():
    return datetime.now(ZoneInfo("Asia/Tokyo"))


@pytest.mark.parametrize(
    ("value", "is_old"),
    [("5.6", True), ("5.6.3", True), (5.4, True), ("4.4.7", True), ("5.7", False), ("", True)],
)
def test_a_release_before_5_7_follows_5_6(value, is_old):
    assert follows_5_6({"taskmq_replaces": value}, Choice.EMPTY_GROUPS) is is_old


@pytest.mark.parametrize(
    ("choice", "releases"),
    [
        (Choice.REVOKING_RUNNING_TASKS, ["5.6"]),
        (Choice.SEND_TASK_RESULT, ["5.6"]),
        (Choice.CONFLICTING_TIME_LIMITS, ["5.3", "5.4"]),
    ],
)
def test_a_choice_of_only_some_releases_is_not_forced_on_the_others(choice, releases):
    every = "5.3", "5.4", "5.5", "5.6", "5.7"
    assert [each for each in every if follows_5_6({"taskmq_replaces": each}, choice)] == releases


@either_app
@pytest.mark.parametrize("value", ["latest", "5", "5.8", "6.0", True, (5, 6), "5.6.x"])
def test_a_value_that_names_no_release_is_refused(kind, value):
    app = new_app({**FORGOTTEN, "CELERY_TASKMQ_REPLACES": value}, kind)
    with pytest.raises(ConfigError, match=r'taskmq_replaces .* such as "5\.4"'):
        _ = app.conf.task_default_queue


@either_app
@pytest.mark.parametrize("place", ["CELERY_TASKMQ_REPLACES", "TASKMQ_REPLACES", "conf", "variable"])
def test_the_release_is_read_from_each_place(kind, place, monkeypatch):
    if place == "variable":
        monkeypatch.setenv("TASKMQ_REPLACES", "'5.6'")
    app = new_app({**FORGOTTEN, place: "5.6"}, kind, broker="memory://leftover")
    if place == "conf":
        app.conf.taskmq_replaces = "5.6"
    assert (app.conf.task_default_queue, app.conf.broker_url) == ("celery", "memory://")


@either_app
def test_unset_reads_settings_as_5_6(kind):
    conf = new_app(FORGOTTEN, kind, broker="memory://leftover").conf
    assert (conf.task_default_queue, conf.broker_url) == ("celery", "memory://")


@pytest.mark.parametrize(
    ("installed", "named", "queue"),
    [("5.7.0", "", "forgotten"), ("5.7.0", "5.6", "celery"), ("5.6.3", "", "celery")],
)
def test_unset_follows_the_reported_version(launcher, installed, named, queue):
    metadata = launcher.folder / f"celery-{installed}.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text(f"Metadata-Version: 2.1\nName: celery\nVersion: {installed}+taskmq.0.6.0\n")
    program = f"""
        import celery, json
        app = celery.Celery()
        app.config_from_object({FORGOTTEN}, namespace="CELERY")
        print(json.dumps([celery.__version__, app.conf.task_default_queue]))
    """
    env = {"PYTHONPATH": str(launcher.folder), "TASKMQ_REPLACES": named}
    assert launcher.ask(program, env=env) == [f"{installed}+taskmq", queue]


@pytest.mark.parametrize(
    ("named", "text"),
    [
        ("", "behaves as Celery 5.6, because the installed version is 5.6.3+taskmq"),
        ("5.4.0", "behaves as Celery 5.4, because taskmq_replaces names it"),
    ],
)
def test_doctor_starts_with_the_release_that_applies(named, text):
    first = examine(new_app(FORGOTTEN, taskmq_replaces=named))[0]
    assert (first.level, first.subject, first.text.split(";")[0]) == ("ok", "release", text)


def test_doctor_reports_a_value_that_names_no_release():
    (finding,) = examine(new_app(FORGOTTEN, taskmq_replaces="five"))
    assert (finding.level, "'five'" in finding.text) == ("error", True)


def test_a_copy_of_an_app_ranks_its_settings_as_the_original():
    app = new_app({"CELERY_TASK_DEFAULT_QUEUE": "source"}, taskmq_replaces="5.6")
    app.conf.update(CELERY_TASK_DEFAULT_QUEUE="set")
    copy = pickle.loads(pickle.dumps(app))  # noqa: S301  # our own pickle
    assert app.conf.task_default_queue == copy.conf.task_default_queue == "set"


def test_a_dead_name_is_not_among_the_settings_that_are_set():
    conf = new_app(FORGOTTEN, taskmq_replaces="5.6").conf
    assert not conf.value_set_for("task_default_queue")
    assert "task_default_queue" not in conf.without_defaults()
    assert conf.CELERY_DEFAULT_QUEUE == "forgotten"


def test_a_converted_app_follows_nowfun_and_leaves_out_31_february():
    entries = {
        "open": {"task": "job", "schedule": crontab(0, 9, nowfun=tokyo)},
        "never": {"task": "job", "schedule": celery_crontab(day_of_month=31, month_of_year=2)},
    }
    zones = {}
    for release in "5.6", "5.7":
        source = {"CELERY_BROKER_URL": "memory://", "CELERY_BEAT_SCHEDULE": entries}
        app = new_app(source, ConvertedApp, taskmq_replaces=release, timezone="Europe/London")
        (schedule,) = app.schedules
        zones[release] = str(schedule.rule.tz)
    assert zones == {"5.6": "Asia/Tokyo", "5.7": "Europe/London"}


@either_app
@pytest.mark.parametrize(
    ("release", "gets_list", "delays"), [("5.6", True, [None, 5]), ("5.7", False, [5, None])]
)
def test_converted_canvases_follow_the_release(kind, release, gets_list, delays):
    app = new_app({"CELERY_BROKER_URL": "memory://"}, kind, taskmq_replaces=release)
    native = app if kind is ConvertedApp else app.engine

    @native.task(name="echo")
    def echo(value):
        return value

    steps = celery_chain(echo.call(1), group([]), echo.partial())._build()[0].nodes
    assert (steps[-1].call.args == ([],)) is gets_list
    header, body = celery_options(chord([echo.call(1)], echo.partial()), eta=5).steps
    assert [header.steps[0].with_.eta, body.call.with_.eta] == delays


@pytest.mark.parametrize(("release", "offset"), [("5.6", -6), ("5.7", -5.5)])
def test_events_in_india_carry_the_offset_of_the_release(release, offset, monkeypatch):
    monkeypatch.setattr(receiver, "utcoffset", lambda: -5.5)
    app = new_app({"CELERY_BROKER_URL": "memory://"}, taskmq_replaces=release)
    sender = dispatcher.EventDispatcher(app=app, enabled=False)
    event = sender._build_event("worker-heartbeat", {"timestamp": 100.0}, utcoffset=lambda: -5.5)
    assert repr(event["utcoffset"]) == repr(offset)
    if release == "5.6":
        adjust = partial(adjust_timestamp, here=lambda: -5.5)
        with app.connection_for_read() as connection:
            events = app.events.Receiver(connection)
        _, received = events.event_from_message(event, adjust_timestamp=adjust)
        assert received["timestamp"] == 100.0


@pytest.mark.parametrize(("release", "is_refused"), [("5.4", False), ("5.6", True), ("", True)])
def test_own_limits_that_conflict_are_refused_as_in_the_release(release, is_refused):
    app = new_app({"CELERY_TASK_ALWAYS_EAGER": True}, taskmq_replaces=release)
    job = app.task(name="job", time_limit=1, soft_time_limit=2)(lambda: "ran")
    if is_refused:
        with pytest.raises(ValueError, match="soft_time_limit"):
            job.delay()
    else:
        assert job.delay().get() == "ran"


def test_a_global_hard_limit_does_not_cut_a_later_soft_one_short():
    app = new_app({"CELERY_TASK_TIME_LIMIT": 3}, taskmq_replaces="5.7")
    options = app.task(name="job", soft_time_limit=20)(lambda: None)._get_exec_options()
    assert (options["time_limit"], options["soft_time_limit"]) == (20, 20)


def test_durable_control_and_event_queues_need_no_further_setting():
    durable = {"CELERY_CONTROL_QUEUE_DURABLE": True, "CELERY_EVENT_QUEUE_DURABLE": True}
    app = new_app({"CELERY_BROKER_URL": "memory://", **durable})
    with app.connection_for_read() as connection:
        queues = app.control.mailbox.get_queue("w"), app.events.Receiver(connection).queue
    assert [(each.durable, each.exclusive) for each in queues] == [(True, False)] * 2


@pytest.mark.parametrize(("release", "consumed"), [("5.6", ["added"]), ("5.7", [])])
def test_a_queue_that_is_added_in_code_is_consumed_beside_an_exclusion(release, consumed):
    app = new_app({"CELERY_BROKER_URL": "memory://"}, taskmq_replaces=release)
    app.amqp.queues.add("added")
    WorkController.setup_queues(SimpleNamespace(app=app), [], ["celery"])
    assert list(app.amqp.queues.consume_from) == consumed


@pytest.mark.parametrize("release", ["", "5.6", "5.7"])
def test_only_a_program_from_5_7_gets_its_checks_of_input(release):
    def twice(): ...

    checks = {
        ValueError: lambda: crontab(day_of_month=31, month_of_year=2),
        TypeError: lambda: shared_task(shared_task(twice)),
    }
    with Celery("shop", taskmq_replaces=release):
        for error, check in checks.items():
            with pytest.raises(error) if release == "5.7" else nullcontext():
                check()


def test_an_annotation_may_have_only_annotate_any():
    annotation = SimpleNamespace(annotate_any=lambda: {"rate_limit": "1/s"})
    app = new_app({"CELERY_TASK_ANNOTATIONS": [annotation]})
    assert app.task(name="job")(lambda: None).rate_limit == "1/s"


@pytest.mark.system
def test_worker_and_beat_start_despite_what_only_5_7_refuses(launcher, redis_url):
    launcher.write(f"""
        import logging
        from celery import Celery, signals
        from celery.schedules import crontab

        app = Celery("proj")
        app.config_from_object(
            {{"CELERY_BROKER_URL": {redis_url!r}, "CELERY_DEFAULT_QUEUE": "forgotten"}},
            namespace="CELERY",
        )
        app.conf.beat_schedule = {{
            "never": {{"task": "job", "schedule": crontab(day_of_month=31, month_of_year=2)}},
            "often": {{"task": "job", "schedule": 0.1}},
        }}

        @signals.setup_logging.connect
        def set_up_logging(**_):
            logging.basicConfig(level="INFO")
            raise OSError("no log folder")

        @app.task(name="job")
        def job():
            app.send_task("other", queue="unread")
    """)
    command = "-m", "celery", "-A", "proj"
    worker = launcher.python(*command, "worker", "-c", "2", "--without-mingle")
    beat = launcher.python(*command, "beat")
    for _ in range(3):
        worker.wait_for("succeeded")
    for process in beat, worker:
        process.stop()
        assert "A setup_logging receiver failed" in process.output


@pytest.mark.system
@pytest.mark.parametrize("store", ["redis", "sqlite"])
def test_a_worker_option_overrides_the_limits_of_a_5_6_program(launcher, request, store):
    url = request.getfixturevalue("redis_url") if store == "redis" else "sqlite:///jobs.db"
    launcher.environment["TASKMQ_REPLACES"] = "5.6"
    launcher.write(f"""
        import time
        from celery import Celery

        app = Celery("proj", broker={url!r}, backend={url!r})
        app.conf.task_time_limit = 0.1

        @app.task
        def work(seconds):
            time.sleep(seconds)
            return "done"

        @app.task(soft_time_limit=0.3)
        def hang():
            time.sleep(60)
    """)
    command = "-m", "celery", "-A", "proj", "worker", "-c", "1", "--without-mingle", "-l", "INFO"
    for name, options in ("long", ["--time-limit", "300"]), ("short", []):
        options += ["-n", f"{name}@%%h", "--pidfile", "%%n.pid"]
        worker = launcher.python(*command, "-Q", name, *options)
        worker.wait_for(rf"{name}@%(?!h ).* ready\.")
    assert sorted(each.name for each in launcher.folder.glob("*.pid")) == [
        "%long.pid",
        "%short.pid",
    ]
    seen = launcher.ask("""
        import json, proj
        calls = [proj.work.si(0.5).set(queue="long"), proj.hang.si().set(queue="short")]
        calls.append(calls[0].clone() | calls[0].clone())
        if proj.app.conf.broker_url.startswith("redis"):  # as an old producer sends it
            calls[0].set(time_limit=0.1, soft_time_limit=60)
        print(json.dumps([repr(each.delay().get(60, propagate=False)) for each in calls]))
    """)
    assert seen == ["'done'", "TimeLimitExceeded(0.3)", "'done'"]


@pytest.mark.system
def test_a_worker_option_overrides_the_limits_of_a_converted_5_6_program(launcher):
    launcher.environment["TASKMQ_REPLACES"] = "5.6"
    launcher.write("""
        import time
        from taskmq.compat import ConvertedApp

        app = ConvertedApp("proj", broker="sqlite:///jobs.db", backend="rpc://")
        app.conf.task_time_limit = 0.1

        @app.task
        def work(seconds):
            time.sleep(seconds)
    """)
    command = "-m", "taskmq", "worker", "-A", "proj", "-c", "1"
    for name, options in ("long", ["--task-hard-timeout", "300"]), ("short", []):
        launcher.python(*command, "-Q", name, *options).wait_for(" ready: ")
    states = launcher.ask("""
        import json, proj
        calls = {"long": proj.work.call(0.5), "short": proj.work.call(60)}
        results = [each.options(queue=name).submit() for name, each in calls.items()]
        for each in results:
            each.get(30, propagate=False)
        print(json.dumps([each.state.value for each in results]))
    """)
    assert states == ["SUCCEEDED", "FAILED"]


@pytest.mark.parametrize(("release", "connects"), [("5.4", False), ("5.5", True)])
def test_a_database_backend_connects_when_its_release_did(release, connects, tmp_path):
    source = {"CELERY_RESULT_BACKEND": f"db+sqlite:///{tmp_path}/results.db"}
    backend = new_app(source, taskmq_replaces=release).backend
    assert (tmp_path / "results.db").exists() is connects
    assert backend.get_state("unknown") == "PENDING"


DJANGO_PROJECT = """
    import django
    from django.db.backends.signals import connection_created
    {make_app}
    app.config_from_object("django.conf:settings", namespace="CELERY")
    opened = []
    connection_created.connect(lambda **_: opened.append(1), weak=False)

    @app.task(name="query")
    def query():
        django.db.connection.cursor().execute("select 1")
        return len(opened)
"""
DJANGO_APPS = {
    "celery": "from celery import Celery; app = Celery('proj')",
    "taskmq": "from taskmq.integrations.django import ConvertedDjangoApp as A; app = A('proj')",
}


@pytest.mark.system
@pytest.mark.parametrize("command", DJANGO_APPS)
@pytest.mark.parametrize(("release", "further_connections"), [("5.5", 0), ("5.6", 2)])
def test_django_connections_persist_as_in_the_release(
    launcher, redis_url, command, release, further_connections
):
    launcher.environment |= {"DJANGO_SETTINGS_MODULE": "settings", "TASKMQ_REPLACES": release}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "CONN_MAX_AGE": 600}
    urls = f"CELERY_BROKER_URL = CELERY_RESULT_BACKEND = {redis_url!r}"
    launcher.write(
        f"SECRET_KEY = 'x'\nDATABASES = {{'default': {database}}}\n{urls}", "settings.py"
    )
    launcher.write(DJANGO_PROJECT.format(make_app=DJANGO_APPS[command]))
    launcher.python("-m", command, "-A", "proj", "worker", "-c", "1")
    counts = launcher.ask("import proj; print([proj.query.delay().get(60) for _ in range(3)])")
    assert counts[-1] - counts[0] == further_connections
