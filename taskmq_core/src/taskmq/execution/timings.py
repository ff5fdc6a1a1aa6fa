"""Read the task names, run times and wait times of finished deliveries, a batch at a time."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from taskmq.jobs.envelope import Envelope
from taskmq.steps.methods import STEP_TASKS
from taskmq.transport import Ack, Settlement

from .executor import Outcome

__all__ = ["Times", "add_times", "headers_of"]

UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
Times = dict[tuple[str, str], tuple[list[float], list[float]]]
"""Run times and wait times in seconds, by queue and task."""


class Header(msgspec.Struct, gc=False):
    """The envelope fields that statistics need. Decoding only these is faster than `load`."""

    task: str = ""
    enqueued_at: float = 0.0
    sent_at: float | None = None
    eta: float | None = None
    after: tuple[msgspec.Raw, ...] = ()


_decode_header = msgspec.json.Decoder(Header).decode


def headers_of(settlements: Sequence[Settlement]) -> list[Header]:
    envelopes = [each.delivery.envelope for each in settlements]
    try:
        return list(map(_decode_header, envelopes))
    except UNREADABLE:
        return list(map(_header, envelopes))


def _header(envelope: bytes) -> Header:
    try:
        return _decode_header(envelope)
    except UNREADABLE:
        return Header()


def add_times(times: Times, outcomes: Sequence[Outcome], now: float) -> list[tuple[Outcome, str]]:
    """Add the times of the outcomes whose task ran. Return all but the timed successes, each with
    the name of its task. A successful built-in job of steps is not counted at all."""
    others = []
    queue = task = None
    for outcome in outcomes:
        runtime, delivery = outcome.runtime, outcome.settlement.delivery
        header: Envelope | Header | None = outcome.envelope
        if header is None:
            try:
                header = _decode_header(delivery.envelope)
            except UNREADABLE:
                header = Header()
        if header.task in STEP_TASKS and type(outcome.settlement) is Ack:
            continue
        if type(outcome.settlement) is not Ack or not runtime:
            others.append((outcome, header.task))
            if not runtime:
                continue
        if header.task != task or delivery.queue != queue:
            queue, task = delivery.queue, header.task
            runs, waits = times.get((queue, task)) or times.setdefault((queue, task), ([], []))
        runs.append(runtime)
        # The envelope does not say when a retry, a resumed job or a dependent job became ready.
        ready_at = header.enqueued_at if header.sent_at is None else header.sent_at
        is_first = delivery.attempt == 1 and delivery.deliveries <= 1 and not delivery.reclaims
        if ready_at and is_first and not header.after:
            if header.eta is not None and header.eta > ready_at:
                ready_at = header.eta
            waits.append(now - runtime - ready_at)
    return others
