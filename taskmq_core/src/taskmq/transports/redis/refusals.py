"""Decode the reply of a script that stores jobs: the duplicates, or why it stored nothing."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from taskmq.errors import IdempotencyConflict, QueueFull, TransportError, UnknownDependency
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued

__all__ = ["answers_of", "refusal"]


class _Refusal(msgspec.Struct):
    """The reason why nothing was stored, or the jobs that already existed, by position."""

    others: list[tuple[int, str]] = []
    error: str = ""
    key: str = ""
    job: str = ""
    task: str = ""
    after: str = ""
    queue: str = ""
    depth: int = 0
    count: int = 0
    capacity: int = 0


_decode = msgspec.msgpack.Decoder(_Refusal).decode


def answers_of(sealed: Sequence[Sealed], data: bytes) -> list[Enqueued]:
    """The outcome for each job. Raises the error if the script refused them."""
    answers = [Enqueued(each.envelope.id, True) for each in sealed]
    if data:
        answer = _decode(data)
        if answer.error:
            raise _error(answer)
        for position, job_id in answer.others:
            answers[position - 1] = Enqueued(job_id, False)
    return answers


def refusal(data: bytes) -> TransportError:
    """The error for a script's refusal to store jobs."""
    return _error(_decode(data))


def _error(refusal: _Refusal) -> TransportError:
    if refusal.error == "conflict":
        return IdempotencyConflict(
            f"key {refusal.key!r} is in use by job {refusal.job} with another task or other "
            f"arguments than this call of {refusal.task}; nothing was stored",
            key=refusal.key,
            job_id=refusal.job,
        )
    if refusal.error == "unknown":
        return UnknownDependency(
            f"job {refusal.job} ({refusal.task}) waits for job {refusal.after}, which is neither "
            "in its batch nor in the store; nothing was stored"
        )
    more = "one more" if refusal.count == 1 else f"{refusal.count:,} more"
    return QueueFull(
        f"queue {refusal.queue!r} holds {refusal.depth:,} "
        f"waiting jobs and its capacity is {refusal.capacity:,}:"
        f" there is no room for {more}; nothing was stored",
        queue=refusal.queue,
        depth=refusal.depth,
        capacity=refusal.capacity,
    )
