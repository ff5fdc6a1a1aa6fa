"""A converted app translates Celery's settings at run time."""

import re
import ssl
from datetime import timedelta
from types import SimpleNamespace

import pytest
from kombu import Queue
from kombu.common import Broadcast

from celery import Celery
from celery.schedules import crontab, schedule
from taskmq import ConfigError
from taskmq.base.celery.settings import NEW_NAMES, OLD_NAMES, SETTINGS, WITHOUT_DEFAULT
from taskmq.compat import ConvertedApp, celery_result, celery_submit, setting_names
from taskmq.schedule import cron, every
from taskmq.testing import worker_for
from taskmq.transports.redis.options import parse
from taskmq_migrate.analysis.settingnames import OLD_TO_NEW
from taskmq_migrate.native import settings as codemod


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch):
    for name in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND", "DJANGO_SETTINGS_MODULE"):
        monkeypatch.delenv(name, raising=False)


def app_with(**settings):
    return ConvertedApp(**{"broker": "memory://", "backend": "cache+memory://", **settings})


def test_every_setting_of_celery_is_classified_once():
    tables = (setting_names.HONOURED, setting_names.REFUSED, setting_names.NOT_APPLIED)
    for name in {*SETTINGS, *WITHOUT_DEFAULT}:
        count = sum(name in table for table in tables)
        is_native_field = name.removeprefix("taskmq_") in app_with().config.__slots__
        assert count == 1 or (not count and (setting_names.is_harmless(name) or is_native_field))


def test_defaults_and_old_names_are_celerys():
    assert {name: SETTINGS[name].default for name in setting_names.HONOURED} == (
        setting_names.HONOURED
    )
    known = {old: name for old, name in setting_names.NEW_NAMES.items() if name in SETTINGS}
    assert {OLD_NAMES[name]: name for name in known.values()} == known


def test_the_codemod_knows_the_old_names_of_the_table():
    assert OLD_TO_NEW == NEW_NAMES


def test_the_codemod_marks_what_the_app_refuses():
    marked = {
        name: (accepted, advice.replace("app.engine.", "app."))
        for name, (accepted, advice) in codemod.REFUSED.items()
    }
    del marked["worker_pool"]
    assert marked == setting_names.REFUSED
    assert codemod.NOT_APPLIED == setting_names.NOT_APPLIED
    assert set(setting_names.HONOURED) == codemod.READABLE


@pytest.mark.parametrize("namespace", [None, "CELERY"])
def test_each_spelling_is_read_as_celery_reads_it(namespace):
    source = SimpleNamespace(
        CELERY_TASK_DEFAULT_QUEUE="prefixed",
        CELERY_TASK_TIME_LIMIT=5,
        CELERYD_CONCURRENCY=7,
        CELERY_BROKER_URL="redis://source",
        CELERY_RESULT_BACKEND="redis://source/1",
        TIME_ZONE="Asia/Tokyo",
    )
    apps = [
        ConvertedApp(broker="redis://code"),
        Celery(broker="redis://code", set_as_current=False),
    ]
    for app in apps:
        app.config_from_object(source, namespace=namespace)
        app.conf.update(CELERY_ALWAYS_EAGER=True, CELERY_TASK_SOFT_TIME_LIMIT=3)
    ours, celerys = ([getattr(app.conf, name) for name in setting_names.HONOURED] for app in apps)
    assert ours == celerys


def test_celerys_defaults_replace_the_native_ones():
    config = app_with(result_expires=timedelta(hours=1)).config
    assert (config.result_ttl, config.dead_letter_ttl) == (3600, 3600)
    assert config.shutdown_timeout > 365 * 86_400
    assert config.unsupported_limits == "warn"
    assert not app_with(backend=None).config.store_results


def test_a_native_field_can_be_set_directly(monkeypatch):
    monkeypatch.setenv("TASKMQ_SHUTDOWN_TIMEOUT", "2m")
    config = app_with(taskmq_shutdown_timeout=5, taskmq_job_logs=True).config
    assert (config.shutdown_timeout, config.job_logs) == (120, True)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"broker": "rediss://db?ssl_cert_reqs=CERT_REQUIRED"}, {"tls_options": "required"}),
        ({"broker": "rediss://db"}, {"tls": True, "tls_options": None}),
        ({"broker": "rediss://db?namespace=shop"}, {"tls_options": None}),
        (
            {"broker": "redis://db", "broker_use_ssl": {"ssl_cert_reqs": ssl.CERT_OPTIONAL}},
            {"tls": True, "tls_options": "optional"},
        ),
        ({"broker": "redis+socket:///run/r.sock?virtual_host=3"}, {"db": 3}),
        ({"broker": ["redis://one/2", "redis://two"]}, {"addresses": (("one", 6379),), "db": 2}),
        ({"broker": "redis://db", "broker_password": "a@b"}, {"password": "a@b"}),
        ({"broker": "redis://:url@db", "broker_password": "other"}, {"password": "url"}),
        ({"broker": "redis://db?socket_timeout=9&health_check_interval=1"}, {"timeout": 9}),
        (
            {"broker": "redis://db", "broker_transport_options": {"global_keyprefix": "a:"}},
            {"key_prefix": "a:"},
        ),
        (
            {
                "broker": "sentinel://:pw@one:1;sentinel://two:2/4",
                "broker_transport_options": {"master_name": "m"},
            },
            {"service": "m", "addresses": (("one", 1), ("two", 2)), "password": "pw", "db": 4},
        ),
    ],
)
def test_a_redis_url_in_celerys_spelling(settings, expected):
    options = parse(app_with(**settings).config.transport)
    found = vars(options) | {"tls_options": options.tls_options.get("ssl_cert_reqs")}
    assert {name: found[name] for name in expected} == expected


def test_all_refused_settings_are_named_together():
    app = app_with(task_serializer="pickle", task_acks_late=False, worker_pool="gevent")
    with pytest.raises(ConfigError, match=r"task_acks_late .*task_serializer .*worker_pool"):
        app.load()


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"broker": None}, "no broker is set"),
        ({"broker": "amqp://127.0.0.1:1"}, "add a state store"),
        ({"config_source": "no_such_settings"}, "cannot import the settings 'no_such_settings'"),
        ({"worker_concurrency": "many"}, "worker_concurrency must be a number"),
        ({"task_routes": {"*": {"routing_key": "a"}}}, "add a queue"),
        ({"task_routes": {"*": "a"}, "task_queues": [Broadcast("a")]}, "broadcast"),
    ],
)
def test_a_setting_that_cannot_work_says_why(settings, message):
    with pytest.raises(ConfigError, match=message):
        app_with(**settings).call("shop.pack").submit()


def test_settings_without_effect_are_logged_at_the_start(caplog):
    app = app_with(worker_log_format="%(message)s", redis_max_connections=3)
    source = {"CELERY_TASK_DEFAULT_QEUE": "a", "CELERY_ACCEPT_CONTENT": ["json"], "DEBUG": True}
    app.config_from_object(source, namespace="CELERY")
    app.load()
    app.load()
    typo, log_format = caplog.messages
    assert re.search("CELERY_TASK_DEFAULT_QEUE is unknown.*'task_default_queue'", typo)
    assert "worker_log_format has no effect" in log_format


def by_argument(name, args, kwargs, options, task=None, **more):
    return {"queue": args[0]} if name == "shop.any" else None


@pytest.mark.parametrize(
    ("name", "queue", "priority"),
    [("shop.any", "first", None), ("mail.send", "mail", -3), ("feed.pull", "feeds", None)],
)
def test_routes_in_each_of_celerys_forms(name, queue, priority):
    routes = (
        by_argument,
        [("mail.*", {"queue": Queue("mail"), "priority": 3, "routing_key": "other"})],
        {re.compile(r"feed\..*"): {"routing_key": "feed"}},
    )
    app = app_with(
        broker="redis://db", task_routes=routes, task_queues=[Queue("feeds", None, "feed")]
    )
    options = app.routing.apply(app.call(name, "first")).with_
    assert (options.queue, options.priority) == (queue, priority)


def test_a_worker_without_queues_serves_those_that_celerys_would():
    routes = {"gpu.*": "gpu"}
    assert app_with(task_routes=routes).default_worker_queues() == ("celery",)
    assert app_with(task_routes=routes, task_queues=("a", "b")).default_worker_queues() == (
        "a",
        "b",
    )


def test_schedules_follow_settings_that_come_later():
    app = app_with()
    app.schedule(cron("shop.a", "0 7 * * *"))
    assert app.schedules[0].rule.tz == "UTC"
    app.conf.timezone = "Asia/Tokyo"
    app.conf.beat_schedule["b"] = {"task": "shop.b", "schedule": crontab(0, "*", "mon")}
    app.conf.beat_schedule["c"] = {"task": "shop.c", "schedule": schedule(90)}
    app.load()
    assert app.schedules == [
        cron("shop.b", "0 * * * 1", name="b", tz="Asia/Tokyo"),
        every("shop.c", seconds=90, from_last_run=True, name="c"),
        cron("shop.a", "0 7 * * *", tz="Asia/Tokyo"),
    ]


def test_every_call_with_a_used_id_runs():
    app = app_with()
    ran = []
    export = app.task(name="export")(ran.append)
    with worker_for(app) as worker:
        first, waiting = (celery_submit(export.call(n), task_id="export-7") for n in (1, 2))
        worker.run_until_idle(timeout=30)
        later = celery_submit(export.call(3), task_id="export-7")
        worker.run_until_idle(timeout=30)
    assert sorted(ran) == [1, 2, 3]
    assert first.id == later.id == "export-7" != waiting.id


def test_an_eager_result_is_not_serialized():
    app = app_with(task_always_eager=True)
    value = (1, {2: object()})
    assert app.task(name="make", store_result=False)(lambda: value).delay().get() is value


def test_track_started_is_read_at_run_time():
    app = app_with()
    states = []
    watch = app.task(name="watch")(lambda: states.append(celery_result(app.result(job.id)).state))
    with worker_for(app) as worker:
        for is_tracked in (False, True):
            app.conf.task_track_started = is_tracked
            job = watch.delay()
            worker.run_until_idle(timeout=30)
    assert states == ["PENDING", "STARTED"]


def test_without_the_celery_package_a_foreign_task_is_refused():
    app = app_with()
    app.celery_messages = None
    with pytest.raises(ConfigError, match="needs taskmq's celery package"):
        app.send_task("billing.charge")
    assert app.result("unknown").record is None
