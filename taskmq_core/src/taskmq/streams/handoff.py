"""Move an entry that needs a retry, a delay or a dead letter into the job store.

One idempotent enqueue is the durable step. A store accepts a failure only from the holder of a
lease, and any worker may reserve the new job first. So the job carries its outcome, in a field that
envelope readers ignore, and the first worker to reserve it settles it instead of running it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from taskmq.errors import TransportError
from taskmq.jobs.envelope import Envelope, Sealed, load
from taskmq.records import Failure, JobRecord
from taskmq.states import Event
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Nack,
    Release,
    Reservation,
    RetryLater,
    Settlement,
    Transport,
)

__all__ = ["already_stored", "apply_outcomes", "needs_store", "store_outcomes"]

MARKER = b'{"stream_outcome":'
APPLIED = frozenset((Event.RETRY.value, Event.DEAD.value, Event.REPLAY.value))
"""History events that show that the carried outcome has been settled."""
WORKER, LEASE = "stream-handoff", 10.0

_encode = msgspec.json.Encoder().encode


class _Outcome(msgspec.Struct, frozen=True, omit_defaults=True):
    failure: Failure
    at: float
    dead_reason: str | None = None
    delay: float = 0.0


class _Carrier(msgspec.Struct):
    stream_outcome: _Outcome


def needs_store(settlement: Settlement) -> bool:
    """Whether the store must be written before the entry is acknowledged."""
    if isinstance(settlement, Ack):
        return bool(settlement.spawn)
    if isinstance(settlement, (Defer, Nack)):
        return settlement.delay > 0
    return isinstance(settlement, (RetryLater, DeadLetter, Delegate))


def store_outcomes(store: Transport, settlements: Sequence[Settlement], now: float) -> None:
    """Write the jobs that continue these entries. Raises `TransportError`; it can be repeated."""
    jobs: list[Sealed] = []
    children: list[Sealed] = []
    for settlement in settlements:
        if isinstance(settlement, (Ack, Delegate)):
            children += settlement.spawn if isinstance(settlement, Ack) else settlement.jobs
        else:
            jobs.append(_job(settlement, now))
    if children:
        store.enqueue(children)
    if not jobs:
        return
    known = [job for job, new in zip(jobs, store.enqueue(jobs), strict=True) if not new.created]
    if known and (renamed := _renamed(store, known, now)):
        store.enqueue(renamed)
        jobs += renamed
    failed = [job.envelope for job in jobs if job.data.startswith(MARKER)]
    if failed:
        with suppress(TransportError):  # the next worker to reserve them does it
            _apply_now(store, failed)


def _job(settlement: Settlement, now: float) -> Sealed:
    delivery = settlement.delivery
    envelope = replace(load(delivery.envelope), enqueued_at=now)
    if isinstance(settlement, DeadLetter):
        envelope = replace(envelope, expires_at=None)
        outcome = _Outcome(settlement.failure, delivery.lease_until, settlement.reason)
    elif isinstance(settlement, RetryLater):
        envelope = envelope if settlement.envelope is None else settlement.envelope.envelope
        outcome = _Outcome(settlement.failure, delivery.lease_until, delay=settlement.delay)
    else:
        envelope = replace(envelope, eta=now + getattr(settlement, "delay", 0.0))
        return Sealed(envelope, _encode(envelope))
    return Sealed(envelope, MARKER + _encode(outcome) + b"," + _encode(envelope)[1:])


def _outcome_part(data: bytes) -> bytes:
    return data[: data.find(b',"v":')] if data.startswith(MARKER) else b""


def _renamed(store: Transport, jobs: Sequence[Sealed], now: float) -> list[Sealed]:
    """New ids for jobs whose id belongs to an earlier pass: a rewound group, or a stream that was
    deleted and written again. A repeated write of the same outcome needs none."""
    renamed = []
    for job, record in zip(jobs, store.get([job.envelope.id for job in jobs]), strict=True):
        outcome = _outcome_part(job.data)
        if (
            record is not None
            and _is_continuation(record, job.envelope)
            and (record.dead_reason is None or outcome == _outcome_part(record.envelope))
        ):
            continue
        # The dedup claim belongs to the old id, and would make the new job a duplicate.
        envelope = replace(job.envelope, id=f"{job.envelope.id}.{now * 1e6:.0f}", dedup=None)
        data = _encode(envelope)
        renamed.append(Sealed(envelope, outcome + b"," + data[1:] if outcome else data))
    return renamed


def _is_continuation(record: JobRecord, envelope: Envelope) -> bool:
    """Whether the record is an unfinished job, or a dead letter, for the same entry."""
    is_open = record.finished_at is None or record.dead_reason is not None
    return is_open and bytes(envelope.kwargs) in record.envelope


def already_stored(store: Transport, deliveries: Sequence[Delivery]) -> list[bool]:
    """For each reclaimed entry: whether its worker died between the handoff and ``XACK``."""
    records = store.get([each.job_id for each in deliveries])
    return [
        record is not None and _is_continuation(record, load(delivery.envelope))
        for delivery, record in zip(deliveries, records, strict=True)
    ]


def _apply_now(store: Transport, envelopes: Sequence[Envelope]) -> None:
    wanted = Reservation(
        queues={each.queue: 1 for each in envelopes},
        worker=WORKER,
        lease=LEASE,
        limit=len(envelopes),
        jobs=[each.id for each in envelopes],
    )
    if others := apply_outcomes(store, store.reserve(wanted)):
        store.settle([Release(each) for each in others])


def apply_outcomes(store: Transport, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
    """Settle the deliveries that carry an outcome, and return the others."""
    carriers = [one for one in deliveries if one.attempt == 1 and one.envelope.startswith(MARKER)]
    if not carriers:
        return deliveries
    withheld = carriers
    with suppress(TransportError):  # they are reserved again when their leases end
        records = store.get([each.job_id for each in carriers])
        withheld = [
            delivery
            for delivery, record in zip(carriers, records, strict=True)
            if record is None or APPLIED.isdisjoint(entry.event for entry in record.history)
        ]
        store.settle([_settlement(each) for each in withheld])
    ids = {each.job_id for each in withheld}
    return [each for each in deliveries if each.job_id not in ids]


def _settlement(delivery: Delivery) -> Settlement:
    outcome = msgspec.json.decode(delivery.envelope, type=_Carrier).stream_outcome
    if outcome.dead_reason is not None:
        return DeadLetter(delivery, outcome.dead_reason, outcome.failure)
    return RetryLater(delivery, outcome.delay, outcome.failure)
