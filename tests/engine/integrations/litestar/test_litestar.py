"""Dependencies, serialization, tracing, health and the command line."""

from __future__ import annotations

import asyncio
import json
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from uuid import UUID, uuid4

import click
import pydantic
import pytest
from click.testing import CliRunner
from litestar import Litestar, Request, post
from litestar.datastructures import SecretString, State
from litestar.di import NamedDependency, Provide
from litestar.params import FromHeader, QueryParameter
from litestar.testing import TestClient
from tests import services

from taskmq import App, Config, ConfigError, current_task
from taskmq.integrations.litestar import QueuePlugin
from taskmq.worker import Worker

if TYPE_CHECKING:
    from datetime import date as Day  # noqa: N812  # known only through signature_namespace

TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
HEADERS = {"traceparent": f"00-{TRACE_ID}-b7ad6b7169203331-01", "tracestate": "shop=1"}


class Money:
    def __init__(self, cents):
        self.cents = cents


@dataclass
class Order:
    total: Money
    receipt: Path


class Settings(pydantic.BaseModel):
    region: str = "eu"


MONEY = {
    "type_encoders": {Money: lambda money: f"{money.cents}c"},
    "type_decoders": [(lambda kind: kind is Money, lambda kind, text: Money(int(text[:-1])))],
}


@pytest.fixture
def app():
    with App(Config(transport="memory://", pool="asyncio", concurrency=8)) as app:
        yield app


def web_of(app, routes=(), *, plugins=(), for_jobs=None, **options):
    plugins = [QueuePlugin(app, dependencies=for_jobs), *plugins]
    return Litestar(list(routes), plugins=plugins, logging_config=None, **options)


def drain(app):
    Worker(app).run_until_idle(timeout=30)


@pytest.mark.parametrize("is_async", [False, True])
def test_the_graph_is_resolved_for_each_job(app, is_async):
    made, threads = [], set()

    async def client(state: State):
        await asyncio.sleep(0.01)
        made.append("client")
        return state.url

    def session(client: str, cfg: Settings, size: Annotated[int, QueryParameter(gt=0)] = 5):
        made.append("session")
        yield f"{client} {cfg.region} {size}"
        made.append("closed")

    def report(session: str):
        threads.add(threading.current_thread().name)
        return f"on {session}"

    def plain(
        session: str, doc_id: UUID, report: str, state: State, absent: NamedDependency[int] = 3
    ):
        return [doc_id.version, session, report, state.url, absent]

    async def coroutine(
        session: str, doc_id: UUID, report: str, state: State, absent: NamedDependency[int] = 3
    ):
        return plain(session, doc_id, report, state, absent)

    task = app.task(coroutine if is_async else plain)
    dependencies = {
        "client": Provide(client, use_cache=True),
        "cfg": Provide(Settings, sync_to_thread=False),
        "session": session,
        "report": Provide(report, sync_to_thread=True),
    }
    web_of(app, dependencies=dependencies, on_startup=[lambda web: web.state.update(url="db")])
    jobs = [task.delay(uuid4()) for _ in range(4)]
    drain(app)
    assert [job.get() for job in jobs] == [[4, "db eu 5", "on db eu 5", "db", 3]] * 4
    assert sorted(made) == ["client", *["closed"] * 4, *["session"] * 4]
    assert "taskmq-asyncio" not in threads


def test_teardown_runs_in_eager_mode():
    seen = []

    async def db():
        try:
            yield
        except ValueError as error:
            seen.append(str(error))
        finally:
            seen.append("closed")

    with App(Config(eager=True)) as app:
        for _ in range(2):  # as an application factory does in tests
            web_of(app, dependencies={"db": db})
        task = app.task(name="parse")(lambda text, db: float(text))
        assert task.delay("1").get() == 1
        task.delay("x")
    assert seen == ["closed", "could not convert string to float: 'x'", "closed"]


def test_a_plain_parameter_named_state_or_data_is_an_argument(app):
    @app.task
    def move(state: str, data: dict[str, int]):
        return [state, data]

    web_of(app)
    job = move.delay("paid", {})
    drain(app)
    assert job.get() == ["paid", {}]


async def from_request(request: Request): ...
async def from_scope(scope: dict): ...
async def from_header(token: FromHeader[str] = ""): ...
async def from_query(user_id: int): ...
async def from_itself(user: str): ...


@pytest.mark.parametrize(
    ("provider", "message"),
    [
        (from_request, "needs 'request' from a request"),
        (from_scope, "needs 'scope' from a request"),
        (from_header, "needs 'token' from a request"),
        (from_query, "needs 'user_id' from a request"),
        (from_itself, ".* depends on itself"),
    ],
)
def test_a_worker_refuses_a_provider_that_needs_a_request(app, provider, message):
    async def user(source: str):
        return source

    async def system():
        return "system"

    task = app.task(name="audit")(lambda user: user)
    web_of(app, dependencies={"user": user, "source": provider})
    job = task.delay()
    path = rf"task 'audit': dependency 'user' \(user\) -> 'source' \({provider.__name__}\) "
    with pytest.raises(ConfigError, match=path + message):
        drain(app)
    web_of(app, dependencies={"user": user, "source": provider}, for_jobs={"source": system})
    drain(app)
    assert job.get() == "system"


def test_arguments_and_results_use_the_type_encoders(app):
    from datetime import date

    @app.task
    def charge(order: Order, tips: list[Money], day: Day, cfg: Settings) -> Money:
        assert (order.receipt, day.year, cfg.region) == (Path("r.pdf"), 2026, "us")
        return Money(order.total.cents + tips[0].cents)

    web_of(app, signature_namespace={"Day": date}, **MONEY)
    order = Order(Money(500), Path("r.pdf"))
    job = charge.delay(order, [Money(50)], date(2026, 1, 2), Settings(region="us"))
    drain(app)
    assert job.get().cents == 550


def nested(order: Order): ...
def result() -> list[Money]: ...
def secret(password: SecretString): ...
def ambiguous(value: Order | dict): ...


@pytest.mark.parametrize(
    ("function", "options", "message"),
    [
        (nested, {}, "parameter 'order' has the type Money.*type_encoders and type_decoders"),
        (nested, {"type_encoders": MONEY["type_encoders"]}, "application's type_decoders"),
        (result, {}, "its result has the type Money"),
        (secret, {}, "SecretString"),
        (ambiguous, MONEY, "msgspec cannot decode"),
    ],
)
def test_an_unusable_annotation_is_caught_at_registration(app, function, options, message):
    app.task(function)
    with pytest.raises(ConfigError, match=message):
        web_of(app, **options)


def test_a_type_with_a_registered_codec_is_accepted(app):
    app.register_codec(Money, encode=lambda money: money.cents, decode=Money)
    web_of(app)

    @app.task
    def cents(money: Money, anything: object = None) -> int:
        return money.cents

    job = cents.delay(Money(5))
    drain(app)
    assert job.get() == 5


def test_an_undefined_name_is_caught_at_worker_start(app):
    @app.task
    def remind(day: Day): ...

    web_of(app)
    with pytest.raises(ConfigError, match="parameter 'day' has an annotation that cannot be"):
        drain(app)


def submit_from_request(app, task, **options):
    @post("/")
    async def submit() -> str:
        return (await task.adelay()).id

    with TestClient(web_of(app, [submit], **options)) as client:
        job = app.result(client.post("/", headers=HEADERS).text)
    drain(app)
    return job


def test_traceparent_travels_beside_the_arguments_and_on_to_later_jobs(app):
    child = app.task(name="child")(lambda: [dict(current_task().trace), current_task().arguments])
    parent = app.task(name="parent")(lambda: child.delay().id)
    assert app.result(submit_from_request(app, parent).get()).get() == [HEADERS, [[], {}]]


def test_with_opentelemetry_a_job_continues_the_trace_of_its_request(app):
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    from taskmq.otel import OtelEventSink

    app.add_sink(OtelEventSink(TracerProvider().get_tracer("test")))

    @app.task
    async def trace_id():
        return f"{trace.get_current_span().get_span_context().trace_id:032x}"

    assert submit_from_request(app, trace_id).get() == TRACE_ID


def test_health_is_the_same_for_a_route_and_the_command(app):
    app.task(name="send", queue="email")(lambda: None).delay()
    plugin, cli = QueuePlugin(app), click.Group()
    plugin.on_cli_init(cli)
    health = asyncio.run(plugin.health())
    email = health.queues["email"]
    assert (health.healthy, email.ready, email.workers, email.lag >= 0) == (True, 1, 0, True)
    printed = CliRunner().invoke(cli, ["workers", "health"])
    assert (printed.exit_code, json.loads(printed.output)["queues"]["email"]["ready"]) == (0, 1)

    app._runtime.deny_transport("the store is down")
    assert asyncio.run(plugin.health()).error == "the store is down"
    assert CliRunner().invoke(cli, ["workers", "health"]).exit_code == 1


def test_health_reports_a_redis_outage_and_the_recovery(start_service):
    redis = start_service(services.Redis)
    with App(Config(transport=redis.url)) as app:
        plugin = QueuePlugin(app)
        assert asyncio.run(plugin.health()).healthy
        redis.kill()
        during = asyncio.run(plugin.health())
        assert (during.healthy, bool(during.error)) == (False, True)
        redis.start()
        assert asyncio.run(plugin.health()).healthy
