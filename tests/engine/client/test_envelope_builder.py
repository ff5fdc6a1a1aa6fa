"""Calls become envelopes, many at once as one by one; what they share is found once."""

from pathlib import PurePath

import msgspec
import pytest

from taskmq import App, Config, MessageTooLarge, QueueConfig
from taskmq.call import Call, Options
from taskmq.errors import EncodeError
from taskmq.jobs.envelope import OWN, Dependency, Envelope, Sealed, load
from taskmq.jobs.limits import Capacity

pytestmark = pytest.mark.unit

NOW = 1_000.0


def anything(*args: object, **kwargs: object) -> None: ...


def make_app(**config: object) -> App:
    queues = {"tight": QueueConfig(capacity=5)}
    app = App(Config(transport="memory://", queues=queues, **config))  # type: ignore[arg-type]
    app.task(name="plain")(anything)
    app.task(name="due", expires=60.0, priority=3, queue="tight")(anything)
    app.task(name="keyed", dedup="for:{who}")(lambda who: None)
    return app


def calls_of(app: App) -> list[Call[object]]:
    plain, due, keyed = (app.tasks[name] for name in ("plain", "due", "keyed"))
    shared = Options(eta=5.0, headers={"tenant": 7}, timeout=2.0)
    return [
        plain.call(1),
        plain.call("null", b="x"),
        plain.call(None),
        Call(plain, (2,), {}, shared),
        Call(plain, (3,), {}, shared, after=(Dependency("J0"),), feeds=True, workflow="W"),
        Call(plain, (4,), {}, shared, workflow="W", run_if="failed"),
        due.call(),
        due.call(1),
        keyed.call("a"),
        keyed.call("b"),
        plain.call(9).options(id="own"),
    ]


def without_id(envelope: Envelope) -> dict[str, object]:
    fields = msgspec.structs.asdict(envelope)
    del fields["id"]
    return fields


@pytest.mark.parametrize("serializer", ["msgspec", "json"])
@pytest.mark.parametrize("has_types", [False, True])
def test_batch_sealing_equals_sealing_one_by_one(serializer: str, has_types: bool) -> None:
    app = make_app(serializer=serializer)
    if has_types:
        app.register_codec(complex, encode=str, decode=complex)
    calls = calls_of(app)
    many, alone = (
        app._runtime.envelope_builder.seal_many(calls, NOW),
        [app._runtime.seal(call, NOW) for call in calls],
    )
    for one, other in zip(many, alone, strict=True):
        assert without_id(one.envelope) == without_id(other.envelope)
        assert one.capacity == other.capacity
        assert load(one.data) == one.envelope
        assert load(other.data) == other.envelope
    assert [one.envelope.enqueued_at for one in many] == [NOW] * len(calls)
    assert many[6].capacity == Capacity(5, "reject")
    assert many[-1].envelope.id == "own"
    assert len({one.envelope.id for one in many}) == len(calls)
    assert [one.envelope.dedup for one in many[8:10]] == ["for:a", "for:b"]


def test_similar_calls_share_one_pattern() -> None:
    app = make_app()
    plain = app.tasks["plain"]
    many = app._runtime.envelope_builder.seal_many([plain.call(number) for number in range(5)], NOW)
    assert len({id(one.pattern) for one in many}) == 1
    for one in app._runtime.envelope_builder.seal_many(calls_of(app), NOW):
        assert one.pattern is not None
        own = {name: getattr(one.envelope, name) for name in OWN}
        assert msgspec.structs.replace(one.pattern, **own) == one.envelope


def test_a_pattern_is_kept_until_its_task_has_another_policy() -> None:
    app = make_app()
    plain = app.tasks["plain"]
    first, second = app._runtime.seal(plain.call(), NOW), app._runtime.seal(plain.call(), NOW + 1)
    assert first.pattern is second.pattern
    assert (first.envelope.enqueued_at, second.envelope.enqueued_at) == (NOW, NOW + 1)
    other = App(Config(transport="memory://"))
    other.task(name="plain", priority=5)(anything)
    plain.policy = other.tasks["plain"].policy
    assert app._runtime.seal(plain.call(), NOW).envelope.priority == 5
    assert app._runtime.seal(app.tasks["due"].call(), NOW + 9).envelope.expires_at == NOW + 69


def test_the_pattern_cache_is_bounded_for_generated_task_names() -> None:
    app = make_app()
    for number in range(1_100):
        task = app.task(name=f"made.up.{number}")(anything)
        app._runtime.seal(task.call(), NOW)
    assert len(app._runtime.envelope_builder._patterns) <= 1_000


def test_a_bad_call_raises_the_same_error_in_a_batch_as_alone() -> None:
    app = make_app(max_message_bytes=300)
    plain = app.tasks["plain"]

    def error_of(value: object) -> tuple[type[Exception], str]:
        with pytest.raises((EncodeError, MessageTooLarge)) as alone:
            app._runtime.seal(plain.call(value), NOW)
        with pytest.raises((EncodeError, MessageTooLarge)) as many:
            app._runtime.envelope_builder.seal_many(
                [plain.call(1), plain.call(value), plain.call(2)], NOW
            )
        assert str(many.value) == str(alone.value)
        return alone.type, str(alone.value)

    assert error_of(object())[1].startswith("argument 'args': cannot encode a builtins.object")
    assert "would arrive as a str" in error_of([1.0, PurePath("a")])[1]
    assert error_of("x" * 300)[0] is MessageTooLarge
    bad = {"headers": {"x": float("inf")}}
    with pytest.raises(EncodeError, match="cannot encode inf"):
        app._runtime.envelope_builder.seal_many([Call(plain, (1,), {}, Options(**bad))] * 2, NOW)  # type: ignore[arg-type]


def test_multiline_raw_json_is_sealed_intact() -> None:
    app = make_app()
    plain = app.tasks["plain"]
    lines = msgspec.Raw(b"[1,\n2]")
    many = app._runtime.envelope_builder.seal_many(
        [plain.call(lines), plain.call(3), plain.call(4)], NOW
    )
    assert [app.arguments_of(load(one.data))[0] for one in many] == [[[1, 2]], [3], [4]]


def ids_of(sealed: list[Sealed]) -> list[str]:
    return [one.envelope.id for one in sealed]


def test_ids_ascend_in_the_order_of_the_calls() -> None:
    app = make_app()
    plain = app.tasks["plain"]
    made = ids_of(
        app._runtime.envelope_builder.seal_many([plain.call(number) for number in range(600)], NOW)
    )
    assert made == sorted(made)
