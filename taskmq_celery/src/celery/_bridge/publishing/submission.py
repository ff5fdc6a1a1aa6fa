"""Store the jobs of a workflow atomically.

While the store is unreachable, this is retried according to ``task_publish_retry_policy``. A retry
after a lost reply stores nothing twice: jobs have ids, and Redis keeps a receipt.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from kombu.utils.functional import retry_over_time
from kombu.utils.uuid import uuid

import taskmq
from celery._bridge.engine import engine_for, translated
from taskmq.errors import IdempotencyConflict, TransportTimeout, TransportUnavailable
from taskmq.states import TERMINAL
from taskmq_celery.graph.calls import ttl_of
from taskmq_celery.graph.compiler import Graph
from taskmq_celery.message import Message, call_of, renamed
from taskmq_celery.wire.mode import has_socket_timeout

if TYPE_CHECKING:
    from celery._bridge.engine_app import CeleryEngine
    from celery.app.base import Celery

__all__ = [
    "LAST_CHANCE",
    "Policy",
    "free_ids",
    "from_template",
    "job_template",
    "submit",
    "submit_call",
    "through_pauses",
]

T = TypeVar("T")

Policy = Callable[[], Mapping[str, Any] | None]
"""Returns ``max_retries`` (``None``: unlimited) and ``interval_start``, ``interval_step`` and
``interval_max`` in seconds; or ``None`` for a single attempt."""
RETRY_POLICY_KEYS = ("max_retries", "interval_start", "interval_step", "interval_max")
LAST_CHANCE = "last_chance"
"""A policy's optional function that says, after the last retry, whether to try once more."""


def once() -> None:
    """The policy for a single attempt."""


def submit(app: Celery, graph: Graph, *, unfinished: bool = False, policy: Policy = once) -> None:
    """Store the jobs of a workflow that are not stored yet, all or none, in one round trip.

    Raises `kombu.exceptions.EncodeError`, `kombu.exceptions.OperationalError`,
    `taskmq.MessageTooLarge`; nothing was stored then, unless the answer of the store got lost.
    """
    if graph.is_stored:
        return
    with translated():
        engine = engine_for(app)
        if len(graph.nodes) == 1 and not unfinished:
            submit_call(engine, call_for(engine, graph.nodes[0].message), policy)
            return
        calls = graph.calls(engine.job_named, engine, unfinished=unfinished)
        if calls:
            store = partial(through_pauses, app.conf, partial(engine.submit_many, calls))
            try:
                store()
            except TransportUnavailable as error:
                _retry(store, error, policy)


def call_for(engine: CeleryEngine, message: Message) -> taskmq.Call[Any]:
    """The job for a message without predecessors or successors."""
    job = engine.job_named(message.task)
    return call_of(job, message, result_ttl=ttl_of(engine, message))


def job_template(engine: CeleryEngine, message: Message) -> taskmq.Call[Any]:
    """A template for `from_template`: this message's job without its id and arguments."""
    call = call_for(engine, message)
    options = dataclasses.replace(call.with_, id=None)
    return engine._runtime.prepared(taskmq.Call(call.task, with_=options))


def from_template(
    template: taskmq.Call[Any], job_id: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> taskmq.Call[Any]:
    """Fill a template with an id and arguments."""
    return msgspec.structs.replace(template, id=job_id, args=tuple(args), kwargs=kwargs)


def submit_call(engine: CeleryEngine, call: taskmq.Call[Any], policy: Policy = once) -> str | None:
    """Store one job that waits for no other, in one round trip. If its unique key has merged it
    into another job, return that job's id. Raises as `submit` does."""
    if call.task.policy.unique is not None:
        call = engine.scoped(call)
    store = partial(through_pauses, engine.celery_conf, partial(engine.submit, call))
    with translated():
        try:
            stored = store()
        except TransportUnavailable as error:
            # After a retry, "not new" proves nothing: the first attempt may have stored it.
            stored = _retry(store, error, policy)
        except IdempotencyConflict:  # another producer has stored it, possibly with other arguments
            if not call.with_.key:
                raise
            return None
        else:
            if not stored.created and not call.with_.key and stored.id == _id_of(call):
                _submit_reused_id(engine, call)
    is_merged = call.task.policy.unique is not None and stored.id != _id_of(call)
    return stored.id if is_merged else None


def _id_of(call: taskmq.Call[Any]) -> str:
    return str(call.id or call.with_.id)


def _submit_reused_id(engine: taskmq.App, call: taskmq.Call[Any]) -> None:
    """Handle a reused task id. As in Celery the task runs again: it replaces a finished job, and
    runs beside an unfinished one."""
    store, given = engine.transport, _id_of(call)
    (record,) = store.get([given])
    if record is None or record.state in TERMINAL:
        if not store.forget([given]):
            store.bury([given])
    else:
        call = renamed(call, uuid())
    engine.submit(call)


def _retry(store: Callable[[], T], error: TransportUnavailable, policy: Policy) -> T:
    """Retry after a first ``error``. Raises the last error."""
    settings = policy()
    if settings is None:
        raise error
    failed: list[TransportUnavailable] = [error]

    def attempt() -> T:
        if failed:
            raise failed.pop()
        return store()

    retry_options = {name: settings[name] for name in RETRY_POLICY_KEYS if name in settings}
    try:
        stored: T = retry_over_time(attempt, TransportUnavailable, **retry_options)
    except TransportUnavailable:
        if LAST_CHANCE not in settings or not settings[LAST_CHANCE]():
            raise
        return store()
    return stored


def free_ids(app: Celery, ids: Iterable[str]) -> frozenset[str]:
    """Delete the finished jobs that have these ids, and return the ids of the unfinished ones."""
    wanted = list(ids)
    if not wanted:
        return frozenset()
    with translated():
        store = engine_for(app).transport
        found = [
            record
            for record in through_pauses(app.conf, lambda: store.get(wanted))
            if record is not None
        ]
        done = [record.id for record in found if record.state in TERMINAL]
        if done:
            store.forget(done)
            store.bury(done)
    return frozenset(record.id for record in found if record.state not in TERMINAL)


def through_pauses(conf: Any, call: Callable[[], T]) -> T:
    """Repeat a call that gets no reply, unless the app has set a timeout for its broker.

    kombu would block on its socket meanwhile. ``call`` must be safe to repeat.
    """
    while True:
        try:
            return call()
        except TransportTimeout:
            if has_socket_timeout(conf):
                raise
