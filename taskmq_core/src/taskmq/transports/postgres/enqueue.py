"""Store a batch of jobs atomically."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from taskmq.base.deadlines import anew, left
from taskmq.errors import IdempotencyConflict, QueueFull, TransportError, UnknownDependency
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued
from taskmq.transports._shared_fields import all_plain
from taskmq.transports._sql_constants import SLICE

from .database import Database, Rows
from .wire import Batch, is_plain, links_of

__all__ = [
    "REFUSALS",
    "Execute",
    "enqueue",
    "enqueue_within",
    "plain_answers",
    "plain_statement",
    "refusal",
]

KEY_CONFLICT, UNKNOWN_DEPENDENCY, QUEUE_FULL = REFUSALS = ("TQ001", "TQ002", "TQ003")
"""SQLSTATEs from ``sql/functions/enqueue.sql``."""

BATCH = "%s::float8, %s::text[], %s::int[], %s::json, %s::int[], %s::bytea"
LINKS = "%s::json, %s::int[], %s::text[], %s::bool"
JOB = (
    "%s::float8, %s::text, %s::text, %s::smallint, %s::text, %s::float8, "
    "%s::float8, %s::float8, %s::bool, %s::bool, %s::int, %s::text, %s::bytea"
)
ONE = f"SELECT taskmq.enqueue_one({JOB})"
ONE_WITHIN = f"SELECT taskmq.submit_one({JOB}, true)"
PLAIN = f"SELECT taskmq.enqueue({BATCH})"
SUBMIT = f"SELECT taskmq.submit({BATCH}, {LINKS}, '50ms')"
"""A wait for a key is short, so that it occupies no connection. `Database.call` repeats it."""
SUBMIT_WITHIN = f"SELECT taskmq.submit({BATCH}, {LINKS}, NULL)"
TURNS_NEEDED = "linked"

_decode = msgspec.json.Decoder().decode

Execute = Callable[[str, Sequence[object]], Rows]


def enqueue(database: Database, sealed: Sequence[Sealed], now: float | None) -> list[Enqueued]:
    """See `taskmq.transport.Producer.enqueue`."""
    if len(sealed) <= SLICE:
        return _enqueue(database, sealed, now, None)
    # A batch is one transaction, so a large one gets the time of each of its slices.
    timeout = left(database.options.timeout) * len(sealed) / SLICE
    with anew(timeout):
        return _enqueue(database, sealed, now, timeout)


def _enqueue(
    database: Database, sealed: Sequence[Sealed], now: float | None, timeout: float | None
) -> list[Enqueued]:
    if all_plain(sealed, is_plain):
        rows = database.call(*plain_statement(sealed, now), call_timeout=timeout)
        if (answers := plain_answers(sealed, rows)) is not None:
            return answers
    values = (now, *Batch(sealed).values, *links_of(sealed))
    exclusive = _needs_exclusive_lock(sealed)
    rows = database.call_with_lock(
        SUBMIT,
        lambda again: (*values, exclusive or again),
        call_timeout=timeout,
        keys=_name_of_keys(sealed),
    )
    return _answers(sealed, rows[0][0])


def plain_statement(sealed: Sequence[Sealed], now: float | None) -> tuple[str, Sequence[object]]:
    """The cheapest statement that stores plain jobs, and its values."""
    if len(sealed) == 1:
        return ONE, _one(sealed[0], now)
    return PLAIN, (now, *Batch(sealed).values)


def plain_answers(sealed: Sequence[Sealed], rows: Rows) -> list[Enqueued] | None:
    """The outcome of `plain_statement`; ``None`` if it has left the jobs to the general one."""
    answer = rows[0][0]
    if len(sealed) == 1:
        return [Enqueued(sealed[0].envelope.id, True)] if answer else None
    if answer == TURNS_NEEDED:
        return None
    return _plain(sealed, None if answer is None else _decode(answer))


def enqueue_within(sealed: Sequence[Sealed], now: float | None, execute: Execute) -> list[Enqueued]:
    """`enqueue` with ``execute``, which runs statements in the caller's transaction."""
    is_one_plain = len(sealed) == 1 and all_plain(sealed, is_plain)
    if is_one_plain and execute(ONE_WITHIN, _one(sealed[0], now))[0][0]:
        return [Enqueued(sealed[0].envelope.id, True)]
    rows = execute(SUBMIT_WITHIN, (now, *Batch(sealed).values, *links_of(sealed), None))
    return _answers(sealed, rows[0][0])


def _name_of_keys(sealed: Sequence[Sealed]) -> str:
    envelope = sealed[0].envelope
    if len(sealed) > 1 or (envelope.key is not None and envelope.unique is not None):
        return ""
    if envelope.unique is not None:
        return f"the unique key {envelope.unique.key!r} of {envelope.task}"
    return f"the key {envelope.key!r}"


def _answers(sealed: Sequence[Sealed], text: str | None) -> list[Enqueued]:
    if text is None:
        return _plain(sealed, None)
    answer = _decode(text)
    if isinstance(answer, dict):
        raise refusal(sealed, answer["refused"], answer["why"])
    return [Enqueued(job_id, created) for job_id, created in answer]


def _one(sealed: Sealed, now: float | None) -> tuple[object, ...]:
    envelope = sealed.envelope
    return (
        now,
        envelope.id,
        envelope.queue,
        str(envelope.priority),  # a number's type would depend on its size
        envelope.task,
        envelope.eta,
        envelope.expires_at,
        envelope.result_ttl,
        envelope.store_result,
        envelope.ack == "on_receipt",
        str(envelope.max_deliveries),
        envelope.workflow,
        sealed.data,
    )


def _needs_exclusive_lock(sealed: Sequence[Sealed]) -> bool:
    """Limits, fair turns and capacities count other jobs, so they need the exclusive lock."""
    return any(
        one.envelope.limits or one.envelope.fair is not None or one.capacity is not None
        for one in sealed
    )


def _plain(sealed: Sequence[Sealed], created: list[str] | None) -> list[Enqueued]:
    if created is None:
        return [Enqueued(one.envelope.id, True) for one in sealed]
    new = set(created)
    answers = []
    for one in sealed:
        answers.append(Enqueued(one.envelope.id, one.envelope.id in new))
        new.discard(one.envelope.id)
    return answers


def refusal(sealed: Sequence[Sealed], code: str, why: list[Any]) -> TransportError:
    """The error for a refused batch, from the database's SQLSTATE and detail."""
    if code == QUEUE_FULL:
        queue, depth, count, capacity = why
        more = "one more" if count == 1 else f"{count:,} more"
        return QueueFull(
            f"queue {queue!r} holds {depth:,} waiting jobs and its capacity is "
            f"{capacity:,}: there is "
            f"no room for {more}; nothing was stored",
            queue=queue,
            depth=depth,
            capacity=capacity,
        )
    job_id, other = why
    envelope = next(one.envelope for one in sealed if one.envelope.id == job_id)
    if code == UNKNOWN_DEPENDENCY:
        return UnknownDependency(
            f"job {envelope.id} ({envelope.task}) waits for job {other}, which is neither in the "
            "same batch nor in the store; nothing was stored"
        )
    return IdempotencyConflict(
        f"key {envelope.key!r} is in use by job {other}, which has another task or other arguments "
        f"than this call of {envelope.task}; nothing was stored",
        key=envelope.key or "",
        job_id=other,
    )
