"""Enqueue jobs with the cheapest of three scripts that supports the batch."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued
from taskmq.transports._shared_fields import all_plain

from .batch_limit import check_batch_size
from .plain import is_plain, one_of, runs_of
from .receipts import Receipt
from .refusals import answers_of
from .repeats import store_once
from .server import Server
from .slices import enqueue_in_slices, needs_slices
from .wire import encode, entry_of

__all__ = ["TURNS", "enqueue", "general_command", "plain_command"]

TURNS = b"turns"


def enqueue(
    server: Server, sealed: Sequence[Sealed], now: float | None, lists: object = None
) -> list[Enqueued]:
    """See `taskmq.transport.Producer.enqueue`. ``lists``: see inbound.py."""
    return store_once(server, sealed, partial(_store, server, now, lists))


def _store(
    server: Server, now: float | None, lists: object, sealed: Sequence[Sealed], receipt: Receipt
) -> list[Enqueued]:
    if all_plain(sealed, is_plain):
        if len(sealed) > 1:
            check_batch_size(sealed, server.max_batch)
        answer = _send(server, receipt, *plain_command(sealed, now))
        if answer != TURNS:
            return answers_of(sealed, answer)
    if len(sealed) > 1:
        is_sliced = needs_slices(sealed)
        if server.max_batch or not is_sliced:
            check_batch_size(sealed, server.max_batch)
        if is_sliced:
            return server.submit_in_steps(partial(enqueue_in_slices, server, sealed, now, lists))
    return answers_of(sealed, _send(server, receipt, *general_command(sealed, now, lists)))


def general_command(
    sealed: Sequence[Sealed], now: float | None, lists: object = None
) -> tuple[str, Sequence[Any]]:
    """The script that stores any jobs, and its arguments."""
    arguments = {"now": now, "entries": [entry_of(each) for each in sealed], "lists": lists}
    return "enqueue", [encode(arguments)]


def plain_command(sealed: Sequence[Sealed], now: float | None) -> tuple[str, Sequence[Any]]:
    """The same for plain jobs. The reply `TURNS` asks for the general script."""
    if len(sealed) == 1:
        return "enqueue_one", one_of(sealed[0], now)
    envelopes = [each.data for each in sealed]
    arguments = {"now": now, "runs": runs_of(sealed), "sizes": list(map(len, envelopes))}
    return "enqueue_plain", (encode(arguments), b"".join(envelopes))


def _send(server: Server, receipt: Receipt, command: str, values: Sequence[Any]) -> Any:
    return server.submit(lambda wait: server.send(command, *values, receipt=receipt, wait=wait))
