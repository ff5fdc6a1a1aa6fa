"""A planted secret is on no page, in no API reply and in no command's output."""

import logging
import sqlite3
from contextlib import closing

import pytest
from tests.engine.admin.crawl import action_replies, command_outputs, dashboard, pages
from tests.waiting import PATIENCE

from celery import Celery, chain
from taskmq import App, Config, Retry, current_task
from taskmq.jobs.failures import describe
from taskmq.schedule import Every, Schedule
from taskmq.scheduler import Schedules
from taskmq.transport import DeadLetter, Reservation
from taskmq.worker import Worker
from taskmq.workflow import Workflow

SECRET = "plum-7731"  # noqa: S105
logger = logging.getLogger("shop")


def hide_pin(task, field, value):
    return {**value, "pin": "***"} if field == "kwargs" and "pin" in value else value


def leaks(outputs):
    """The text around the first use of the secret, by the place that shows it."""
    starts = {where: text.find(SECRET) for where, text in outputs.items()}
    return {
        where: outputs[where][max(0, at - 60) : at + 20] for where, at in starts.items() if at >= 0
    }


def crawl(app, engine, names, capsys):
    with dashboard(app) as client:
        shown = pages(client, names)
        for part in (SECRET, SECRET[:6]):
            assert client.get("/api/jobs", params={"argument": part}).json()["jobs"] == []
        shown |= command_outputs(engine, names, capsys)
        return shown | action_replies(client, names) | {"later": str(pages(client, names))}


@pytest.fixture
def make_shop(tmp_path):
    """An app whose tasks repeat their parameter ``name`` wherever they can."""

    def made(name, **settings):
        config = Config(
            transport=f"sqlite:///{tmp_path}/jobs.db",
            spool=str(tmp_path / "spool.db"),
            outbox=f"sqlite:///{tmp_path}/shop.db",
            pool="solo",
            job_logs=True,
            **settings,
        )
        app, key = App(config), f"{{{name}}}"

        def body(customer, secret, failures):
            job = current_task()
            logger.warning("using %s", secret)
            job.progress("FETCHING", {"path": f"/feed?key={secret}"})
            job.step(f"fetch {secret}", lambda: {"session": secret})
            if job.attempt <= failures:
                raise OSError(f"{customer} was refused with {secret}")
            return {"customer": customer, name: secret}

        source = f"lambda customer, {name}, failures=0: body(customer, {name}, failures)"
        retry = Retry(max_attempts=2, base=0, jitter=False)
        for task, options in {
            "sync": {"retry": retry, "unique": key, "concurrency_key": key},
            "once": {"dedup": key},
        }.items():
            app.task(name=task, **options)(eval(source, {"body": body}))  # noqa: S307
        return app

    return made


def plant(app, name, tmp_path):
    """Jobs in each state, a workflow and a schedule. Returns their ids and names."""
    sync, once, ids = app.tasks["sync"], app.tasks["once"], []
    flow = Workflow("flow")
    flow.add(sync.call("acme", SECRET + "w", 2))
    ids.append(flow.submit().id)
    for call in (
        sync.call("acme", SECRET, 2),
        sync.call("acme", failures=1, **{name: SECRET}),
        once.call("acme", SECRET),
        once.call("acme", SECRET),
    ):
        ids.append(call.submit().id)
        Worker(app).run_until_idle(PATIENCE)
    ids.append(sync.call("acme", SECRET).options(key=SECRET).submit().id)
    revoked = sync.delay({"login": {"api_key": SECRET + "n"}}, "other")
    revoked.revoke()
    conflict = once.call("other", SECRET).options(key=SECRET)
    app.spool.file.put([app._runtime.seal(conflict, app._runtime.clock.now())])
    app.spool.flush()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, connection:
        connection.execute("BEGIN")
        ids.append(conflict.submit(connection=connection).id)
    app.outbox.flush()
    for schedule in (
        Schedule(name="hourly", task="once", rule=Every(3600), args=("acme", SECRET)),
        Schedule(name="daily", task="once", rule=Every(86400), args=("a",), kwargs={name: SECRET}),
    ):
        Schedules(app).add(schedule)
    return [*ids, revoked.id, "hourly", "daily", "sync"]


@pytest.mark.parametrize(
    ("name", "settings"),
    [
        pytest.param("password", {}, marks=pytest.mark.extended),
        pytest.param("token", {"keep_arguments": 1000}, marks=pytest.mark.extended),
        pytest.param("iban", {"secret_names": ("iban",)}, marks=pytest.mark.extended),
        # The jobs also have a secret under a default name, `api_key`.
        ("iban", {"secret_names": ("iban",), "keep_arguments": 1000}),
        pytest.param(
            "pin",
            {"redact": f"{__name__}:hide_pin", "keep_arguments": 1000},
            marks=pytest.mark.extended,
        ),
    ],
)
def test_a_native_app_shows_the_secret_nowhere(make_shop, tmp_path, capsys, name, settings):
    with make_shop(name, **settings) as app:
        names = plant(app, name, tmp_path)
        shown = crawl(app, app, names, capsys)
    assert leaks(shown) == {}
    for where in (f"/jobs/{names[1]}", f"inspect {names[1]}", "dlq list --json"):
        assert "acme was refused with ***" in shown[where]
    assert "/feed?key=***" in shown[f"/api/jobs/{names[2]}"]
    assert '["acme","***"]' in shown["schedule show hourly"]
    assert "***" in shown["spool list"]
    assert "***" in shown["outbox list --json"]


@pytest.mark.extended
def test_the_crawl_finds_a_value_that_nothing_masks(make_shop, tmp_path, capsys):
    with make_shop("colour") as app:
        names = plant(app, "colour", tmp_path)
        with dashboard(app) as client:
            found = leaks(pages(client, names) | command_outputs(app, names, capsys))
    expected = {"/jobs", "/api/dead-letters", "dlq list --json", "schedule list --json"}
    assert expected | {"spool list", "outbox list", f"workflow show {names[0]}"} <= found.keys()


@pytest.mark.parametrize("broker", [pytest.param("sqlite", marks=pytest.mark.extended), "redis"])
def test_a_celery_app_shows_the_secret_nowhere(broker, request, tmp_path, capsys):
    url = f"sqlite:///{tmp_path}/jobs.db"
    url = request.getfixturevalue("redis_url") if broker == "redis" else url
    with Celery("shop", broker=url, backend="rpc://", set_as_current=False) as app:
        login = app.task(name="login", bind=True, shared=False)(lambda self, user, password: None)
        pay = app.task(name="pay", shared=False)(lambda user, card=None: None)
        hidden = {"kwargsrepr": "{'card': '***'}"}
        results = [
            pay.apply_async(["ada"], {"card": SECRET}, **hidden),
            login.delay("ada", SECRET),
            pay.apply_async(["ada", SECRET], argsrepr="('ada', <hidden>)"),
            pay.apply_async(["ada"], link=login.s(SECRET), link_error=login.si("ada", SECRET)),
            chain(pay.s("ada"), login.s(SECRET), pay.s(card=SECRET).set(**hidden)).delay(),
        ]
        app.add_periodic_task(60, login.s("ada", SECRET))
        engine = app._taskmq_engine()
        wanted = Reservation(queues={"celery": 1}, worker="w", lease=60, limit=2)
        failure = describe(OSError(f"refused {SECRET}"))
        taken = engine.transport.reserve(wanted)
        engine.transport.settle([DeadLetter(each, "error", failure) for each in taken])
        ids = [each.id for each in (*results, results[-1].parent, results[-1].parent.parent)]
        shown = crawl(app, engine, ids, capsys)
    assert leaks(shown) == {}
    assert "refused ***" in shown[f"/jobs/{ids[0]}"]
    assert "'ada', card='***'" in shown["/api/jobs"]
