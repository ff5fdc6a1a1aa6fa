"""Calling tasks: options, routes, what is stored, what is told."""

# mypy: disable-error-code="untyped-decorator"
# Celery's decorators carry no types.

from __future__ import annotations

import datetime
import re
from collections.abc import Callable
from typing import Any
from unittest.mock import MagicMock

import pytest
from kombu.entity import Exchange, Queue
from kombu.exceptions import EncodeError

from celery import signals
from celery._bridge.engine import engine_for
from celery.exceptions import AlwaysEagerIgnored, ImproperlyConfigured, QueueNotFound
from taskmq.compat import ConvertedApp
from taskmq.jobs.envelope import Envelope, load

pytestmark = pytest.mark.unit

MakeApp = Callable[..., Any]
UTC = datetime.timezone.utc


def envelope(app: Any, result: Any) -> Envelope:
    record = engine_for(app).transport.get([str(result)])[0]
    assert record is not None
    return load(record.envelope)


@pytest.fixture
def add(app: Any) -> Any:
    @app.task
    def add(x: int, y: int = 2) -> int:
        return x + y

    return add


def test_a_plain_call_stores_little_more_than_its_arguments(app: Any, add: Any) -> None:
    result = add.delay(1, y=5)
    stored = envelope(app, result)
    assert (stored.id, stored.task, stored.queue) == (result.id, add.name, "celery")
    assert (bytes(stored.args), bytes(stored.kwargs)) == (b"[1]", b'{"y":5}')
    assert stored.codec == "kombu-json"
    assert (stored.ack, stored.priority, stored.eta) == ("on_success", 0, None)
    assert set(stored.headers) == {"origin"}


def test_call_options_are_stored_with_the_job(app: Any, add: Any) -> None:
    result = add.apply_async(
        (1,),
        queue="fast",
        countdown=60,
        expires=3600,
        priority=3,
        task_id="mine",
        headers={"tenant": "t1"},
        shadow="other",
        ignore_result=True,
        time_limit=9,
        MessageGroupId="g",
    )
    stored, now = envelope(app, result), engine_for(app)._runtime.clock.now()
    assert (result.id, stored.id, stored.queue, stored.priority) == ("mine", "mine", "fast", 3)
    assert stored.eta == pytest.approx(now + 60, abs=5)
    assert stored.expires_at == pytest.approx(now + 3600, abs=5)
    assert (stored.store_result, stored.result_ttl) == (False, 0)
    del stored.headers["origin"]
    assert stored.headers == {
        "tenant": "t1",
        "shadow": "other",
        "ignore_result": True,
        "timelimit": [9, None],
        "properties": {"MessageGroupId": "g"},
    }
    assert result.get() is None


@pytest.mark.parametrize(
    ("eta", "zone", "meant"),
    [
        (datetime.datetime(2040, 1, 1, 12, tzinfo=UTC), "UTC", 12),
        (datetime.datetime(2040, 1, 1, 12), "UTC", 12),  # naive is what is tested
        (datetime.datetime(2040, 1, 1, 12), "Europe/Berlin", 12),  # the same
        ("2040-01-01T12:00:00Z", "UTC", 12),
    ],
)
def test_a_naive_eta_is_utc_in_any_time_zone(
    make_app: MakeApp, eta: Any, zone: str, meant: int
) -> None:
    app = make_app(timezone=zone)
    result = app.send_task("any", eta=eta, expires=eta)
    instant = datetime.datetime(2040, 1, 1, meant, tzinfo=UTC).timestamp()
    assert (envelope(app, result).eta, envelope(app, result).expires_at) == (instant, instant)


@pytest.mark.parametrize(
    ("call", "text"),
    [
        (lambda f: f.delay(), "missing 1 required positional argument: 'x'"),
        (lambda f: f.delay(1, 2, 3), "takes from 1 to 2 positional arguments but 3 were given"),
        (lambda f: f.delay(1, z=3), "unexpected keyword argument 'z'"),
        (lambda f: f.apply_async("ab"), "task args must be a list or tuple"),
    ],
)
def test_arguments_that_do_not_match_the_signature_are_refused(
    add: Any, call: Callable[[Any], Any], text: str
) -> None:
    with pytest.raises(TypeError, match=text):
        call(add)


def test_without_typing_arguments_are_not_checked(make_app: MakeApp) -> None:
    app = make_app(strict_typing=False)

    @app.task
    def loose(x: int) -> None: ...

    @app.task(typing=True)
    def strict(x: int) -> None: ...

    loose.delay()
    with pytest.raises(TypeError, match="missing"):
        strict.delay()


def test_unserializable_arguments_are_refused(app: Any, add: Any) -> None:
    with pytest.raises(EncodeError, match="type set is not JSON serializable"):
        add.delay({1, 2})
    assert engine_for(app).transport.stats() == []


def test_a_serializer_has_to_be_accepted_by_the_worker(make_app: MakeApp, work: Any) -> None:
    app = make_app()
    ran = []
    app.task(name="any")(lambda: ran.append(1))
    refused = app.send_task("any", serializer="pickle")
    work(app)
    assert (ran, refused.state) == ([], "PENDING")
    trusting = make_app(accept_content=["json", "pickle"])

    @trusting.task(serializer="pickle")
    def count(values: set[int]) -> Any:
        return {len(values)}

    result = count.delay({1, 2})
    work(trusting)
    assert result.get(timeout=1) == {2}


@pytest.mark.parametrize(
    ("routes", "queue"),
    [
        ({"feeds.*": {"queue": "feeds"}}, "feeds"),
        ({"feeds.pull": "pulled", "feeds.*": "feeds"}, "pulled"),
        ([("other.*", "x"), (re.compile(r"feeds\..*"), {"queue": "regex"})], "regex"),
        (
            [lambda name, args, kwargs, options, task=None, **kw: {"queue": f"of-{name}"}],
            "of-feeds.pull",
        ),
        ({"other.*": "x"}, "celery"),
    ],
)
def test_routes_choose_the_queue(make_app: MakeApp, routes: Any, queue: str) -> None:
    app = make_app(task_routes=routes)
    assert envelope(app, app.send_task("feeds.pull")).queue == queue
    assert envelope(app, app.send_task("feeds.pull", queue="asked")).queue == "asked"


@pytest.mark.usefixtures("as_celery_5_7")
def test_a_route_may_bring_further_options(make_app: MakeApp) -> None:
    app = make_app(task_routes={"a": {"queue": "q", "priority": 7}}, task_default_priority=2)
    assert envelope(app, app.send_task("a")).priority == 7
    assert envelope(app, app.send_task("a", priority=1)).priority == 1
    assert envelope(app, app.send_task("b")).priority == 2


def test_declared_queues_are_found_by_name_exchange_and_key(make_app: MakeApp) -> None:
    media = Exchange("media", type="topic")
    queues = [Queue("celery"), Queue("video", media, routing_key="media.video")]
    app = make_app(task_queues=queues, task_create_missing_queues=False)
    sent = app.send_task("a", exchange="media", routing_key="media.video")
    assert envelope(app, sent).queue == "video"
    assert envelope(app, app.send_task("a", routing_key="media.video")).queue == "video"
    assert envelope(app, app.send_task("a")).queue == "celery"
    with pytest.raises(QueueNotFound, match="Queue 'nowhere' missing from task_queues"):
        app.send_task("a", queue="nowhere")


def test_topic_patterns_choose_the_queue_and_a_store_refuses_fanout(make_app, tmp_path):
    topic, fan = Exchange("topic", "topic"), Exchange("fan", "fanout")
    queues = [Queue("feeds", topic, "feed.#"), Queue("logs", topic, "*.log")]
    queues += [Queue("celery"), Queue("a", fan), Queue("b", fan)]
    app = make_app(broker=f"sqlite:///{tmp_path}/jobs.db", task_queues=queues)
    for key, queue in [("feed", "feeds"), ("feed.a.b", "feeds"), ("web.log", "logs")]:
        assert envelope(app, app.send_task("t", exchange="topic", routing_key=key)).queue == queue
    with pytest.raises(ImproperlyConfigured, match="reaches no queue"):
        app.send_task("t", exchange="topic", routing_key="a.b.log")
    with pytest.raises(ImproperlyConfigured, match="reaches a, b"):
        app.send_task("t", queue="a")


def test_signals_show_the_message_and_can_add_headers(app: Any, add: Any) -> None:
    told: list[Any] = []

    def before(sender: Any = None, headers: Any = None, body: Any = None, **kwargs: Any) -> None:
        headers["trace"] = "t-1"
        told.append((sender, headers["argsrepr"], body[0], sorted(kwargs)))

    def after(sender: Any = None, headers: Any = None, **kwargs: Any) -> None:
        told.append((sender, headers["id"], kwargs["routing_key"]))

    signals.before_task_publish.connect(before)
    signals.after_task_publish.connect(after)
    result = add.delay(1)
    assert told == [
        (
            add.name,
            "(1,)",
            (1,),
            ["declare", "exchange", "properties", "retry_policy", "routing_key", "signal"],
        ),
        (add.name, result.id, "celery"),
    ]
    assert envelope(app, result).headers["trace"] == "t-1"


def test_a_custom_task_id_can_be_reused(app: Any, add: Any, work: Any) -> None:
    runs = []

    @app.task
    def run(n: int) -> int:
        runs.append(n)
        return n

    assert run.apply_async((1,), task_id="daily").id == "daily"
    run.apply_async((2,), task_id="daily")  # the first is still waiting: both run, as in Celery
    work(app)
    assert sorted(runs) == [1, 2]
    result = run.apply_async((3,), task_id="daily")
    assert result.state == "PENDING"
    work(app)
    assert result.get() == 3


@pytest.mark.usefixtures("as_celery_5_7")
def test_send_task_takes_the_options_of_a_registered_task(make_app: MakeApp) -> None:
    app = make_app()
    app.task(name="report", queue="slow", time_limit=30, expires=60, lazy=False)(lambda: None)
    sent = envelope(app, app.send_task("report"))
    assert (sent.queue, sent.hard_timeout) == ("slow", 30)
    assert sent.expires_at is not None
    sent = envelope(app, app.send_task("report", queue="fast", time_limit=5))
    assert (sent.queue, sent.hard_timeout) == ("fast", 5)


def test_send_task_ignores_eager_mode(make_app: MakeApp) -> None:
    app = make_app(task_always_eager=True)
    with pytest.warns(AlwaysEagerIgnored):
        result = app.send_task("any")
    with pytest.warns(RuntimeWarning, match="task_always_eager"):
        assert result.state == "PENDING"


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"broker": "pigeon://"}, "broker pigeon:// is not supported"),
        ({"backend": "no-such"}, "result backend 'no-such' cannot be loaded: No module named"),
        ({"result_expires": "soon"}, "result_expires must be seconds or a timedelta"),
    ],
)
def test_an_unsupported_option_gives_a_one_line_error(
    make_app: MakeApp, settings: dict[str, Any], text: str
) -> None:
    with pytest.raises(ImproperlyConfigured, match=text) as raised:
        make_app(**settings).send_task("any")
    assert "\n" not in str(raised.value)


@pytest.mark.usefixtures("as_celery_5_7")
def test_a_call_by_name_uses_the_tasks_ignore_result(make_app: MakeApp, work: Any) -> None:
    app = make_app()
    seen: dict[str, Any] = {}

    @app.task(bind=True, name="quiet", ignore_result=True)
    def quiet(self: Any) -> None:
        seen[self.request.id] = self.request.ignore_result

    app.finalize()
    told = []
    signals.before_task_publish.connect(see := lambda headers, **_: told.append(headers))
    sent = [app.send_task("quiet"), app.send_task("quiet", ignore_result=False), quiet.delay()]
    work(app)
    assert [each["ignore_result"] for each in told] == [True, False, True]
    assert [seen[one.id] for one in sent] == [True, False, True]
    assert [one.state for one in sent] == ["PENDING", "SUCCESS", "PENDING"]
    signals.before_task_publish.disconnect(see)


@pytest.mark.parametrize("url", ["memory://localhost/", "memory:///", "memory://a:b@host:1//?x=1"])
def test_the_address_of_a_memory_broker_is_ignored(make_app: MakeApp, work: Any, url: str) -> None:
    app = make_app(broker=url)
    result = app.task(name="one")(lambda: 1).delay()
    work(app)
    assert result.get(timeout=1) == 1
    converted = ConvertedApp("shop", broker=url)
    assert converted.task(name="one")(lambda: 1).submit().state == "QUEUED"


def test_a_mock_can_be_a_tasks_function(app: Any, work: Any) -> None:
    function = MagicMock(__name__="f", __annotations__=[], return_value=3)
    result = app.task(name="mocked")(function).delay(1)
    work(app)
    assert result.get(timeout=1) == 3
    function.assert_called_once_with(1)


def test_publish_signals_show_a_job_in_protocol_1(make_app: MakeApp, work: Any) -> None:
    app, seen = make_app(task_protocol=1), []

    @app.task(name="greet", bind=True)
    def greet(self: Any, name: str, greeting: str = "Hello") -> str:
        return f"{greeting} {name} of {self.request.tenant}"

    def before(body: Any, headers: Any, **_: Any) -> None:
        seen.append((body["task"], body["id"], body["args"], body["retries"], dict(headers)))
        body["kwargs"]["greeting"], headers["tenant"] = "Hi", "acme"

    def after(body: Any, **_: Any) -> None:
        seen.append(body["id"])

    signals.before_task_publish.connect(before)
    signals.after_task_publish.connect(after)
    result = greet.apply_async(("Ann",), task_id="t", headers={"trace": 1})
    signals.before_task_publish.disconnect(before)
    signals.after_task_publish.disconnect(after)
    work(app)
    assert seen == [("greet", "t", ("Ann",), 0, {"trace": 1}), "t"]
    assert result.get(timeout=1) == "Hi Ann of acme"
