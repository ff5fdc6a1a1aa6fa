"""Enqueue jobs with the cheapest of three scripts that supports the batch."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from taskmq.envelope import Sealed
from taskmq.errors import IdempotencyConflict, QueueFull, TransportError, UnknownDependency
from taskmq.transport import Enqueued
from taskmq.transports._shared_fields import all_plain

from .batch_limit import check_batch_size
from .plain import is_plain, one_of, runs_of
from .receipts import Receipt, with_receipt
from .server import Server
from .slices import enqueue_in_slices, needs_slices
from .wire import encode, entry_of

__all__ = ["enqueue", "refusal"]

TURNS = b"turns"


def enqueue(
    server: Server, sealed: Sequence[Sealed], now: float | None, lists: object = None
) -> list[Enqueued]:
    """See `taskmq.transport.Producer.enqueue`. ``lists``: see inbound.py."""
    if len(sealed) > 1:
        is_sliced = needs_slices(sealed)
        if server.max_batch or not is_sliced:
            check_batch_size(sealed, server.max_batch)
        if is_sliced:
            return enqueue_in_slices(server, sealed, now, lists)
    if all_plain(sealed, is_plain):
        answer = _send_once(server, sealed, *_plain_command(sealed, now))
        if answer != TURNS:
            return _answers(sealed, answer)
    arguments = {"now": now, "entries": [entry_of(each) for each in sealed], "lists": lists}
    return _answers(sealed, _send_once(server, sealed, "enqueue", [encode(arguments)]))


def _plain_command(sealed: Sequence[Sealed], now: float | None) -> tuple[str, Sequence[Any]]:
    if len(sealed) == 1:
        return "enqueue_one", one_of(sealed[0], now)
    envelopes = [each.data for each in sealed]
    arguments = {"now": now, "runs": runs_of(sealed), "sizes": list(map(len, envelopes))}
    return "enqueue_plain", (encode(arguments), b"".join(envelopes))


def _send_once(
    server: Server, sealed: Sequence[Sealed], command: str, values: Sequence[Any]
) -> Any:
    """Job ids do not reveal every repeat: a job may have run and been deleted since."""

    def identify() -> tuple[str, int]:
        return server.prefix, hash(tuple([each.envelope.id for each in sealed]))

    def send(receipt: Receipt) -> Any:
        return server.send(command, *values, receipt=receipt)

    return with_receipt(identify, send)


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


def _answers(sealed: Sequence[Sealed], data: bytes) -> list[Enqueued]:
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
