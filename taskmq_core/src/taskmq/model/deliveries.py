"""The values that workers and stores exchange: reservations, deliveries and settlements."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from enum import Enum

import msgspec

from taskmq.codec import Payload
from taskmq.envelope import Sealed
from taskmq.records import Dropped, Failure, Loss, Readied
from taskmq.support.text import storable

__all__ = [
    "MAX_TEXT",
    "MAX_YIELDS",
    "MOST_READIED",
    "Ack",
    "DeadLetter",
    "Defer",
    "Delegate",
    "Delivery",
    "Enqueued",
    "Exchange",
    "Expire",
    "LeaseStatus",
    "Nack",
    "Release",
    "Reservation",
    "RetryLater",
    "Revoke",
    "Settled",
    "Settlement",
]

MAX_YIELDS = 100
"""A delivery released this often unstarted is kept by its holder: nobody starves."""
MOST_READIED = 1000
"""So many `Exchange.readied` at most: an answer does not grow with a fan-out."""


MAX_TEXT = 1000
"""Characters of a settlement's reason or detail that are stored."""


def _check_delay(settlement: RetryLater | Nack | Defer) -> None:
    delay: object = settlement.delay
    if not isinstance(delay, (int, float)) or not math.isfinite(delay):
        raise ValueError(f"delay must be a finite number of seconds, got {delay!r}")
    if type(delay) is not float:
        msgspec.structs.force_setattr(settlement, "delay", float(delay))


def _check_failure(failure: object) -> None:
    if not isinstance(failure, Failure):
        raise TypeError(
            f"failure must be a Failure (see taskmq.model.failures.describe), got {failure!r}"
        )


def _clean_text(settlement: msgspec.Struct, field: str) -> None:
    """A store keeps what it is given: anything but valid text would make the record unreadable."""
    text = getattr(settlement, field)
    if not isinstance(text, str):
        raise TypeError(f"{field} must be a str, got {text!r}")
    msgspec.structs.force_setattr(settlement, field, storable(text, MAX_TEXT))


class Delivery(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One handing of a job to a worker. ``token`` is new with every reservation."""

    job_id: str
    queue: str
    priority: int
    envelope: bytes
    token: int
    attempt: int
    deliveries: int
    reclaims: int
    yields: int
    lease_until: float
    parked_at: float | None = None
    inputs: Mapping[str, Payload] | None = None
    """Results of the jobs in ``Envelope.after``, and of those that were spawned by them
    (`Ack.spawn`), by job id; ``None`` without dependencies."""
    losses: Mapping[str, Loss] | None = None
    """How those ended that did not succeed; ``None`` without such."""


class Reservation(msgspec.Struct, frozen=True, kw_only=True):
    """What a worker asks for. ``queues`` maps each queue to its weight; ``limit`` 0 only looks.

    ``quotas`` says how many of the deliveries may be of one queue, where that is less. Of a queue
    whose quota is used up nothing counts as waiting (`Exchange.waiting_priority`).

    ``jobs`` names the only ones that are wanted, for whoever gets the order of deliveries from
    elsewhere. Those that could be had without it (ready, of these queues, not paused, let run by
    their limits) are delivered in this order, whatever their priority and turn.
    """

    queues: Mapping[str, int]
    worker: str
    lease: float
    limit: int
    quotas: Mapping[str, int] = {}
    jobs: Sequence[str] | None = None


class Ack(msgspec.Struct, frozen=True):
    """Succeeded. The result is kept if the envelope says so, and handed to dependents.

    ``spawn`` are jobs to be stored in the same step; whoever waits for this job waits for them,
    too, and gets their results.
    """

    delivery: Delivery
    result: Payload | None = None
    spawn: Sequence[Sealed] = ()


class Delegate(msgspec.Struct, frozen=True):
    """Its result is to be that of the job ``to``; ``jobs`` are stored in the same step."""

    delivery: Delivery
    jobs: Sequence[Sealed]
    to: str


class RetryLater(msgspec.Struct, frozen=True):
    """Failed, and runs again after ``delay``: attempt + 1.

    ``envelope`` replaces the stored one, and with it queue, priority and expiry.
    """

    delivery: Delivery
    delay: float
    failure: Failure
    envelope: Sealed | None = None

    def __post_init__(self) -> None:
        _check_delay(self)
        _check_failure(self.failure)
        if not isinstance(self.envelope, (Sealed, type(None))):
            raise TypeError(f"envelope must be a Sealed, got {self.envelope!r}")


class Nack(msgspec.Struct, frozen=True):
    """Given back after a start that came to nothing; the delivery stays counted as a reclaim."""

    delivery: Delivery
    delay: float = 0.0
    detail: str = ""

    def __post_init__(self) -> None:
        _check_delay(self)
        _clean_text(self, "detail")


class DeadLetter(msgspec.Struct, frozen=True):
    """Failed for good. Dependents are skipped, in the same step."""

    delivery: Delivery
    reason: str
    failure: Failure

    def __post_init__(self) -> None:
        _clean_text(self, "reason")
        _check_failure(self.failure)


class Defer(msgspec.Struct, frozen=True):
    """Give back, visible after ``delay``; the delivery is not counted.

    With ``park`` the job is marked as waiting for a worker that can run it: `unpark` makes it
    visible at once, and ``park_ttl`` after it was first parked it becomes a dead letter with
    that reason.
    """

    delivery: Delivery
    delay: float
    park: str | None = None
    park_ttl: float | None = None

    def __post_init__(self) -> None:
        _check_delay(self)
        if self.park is not None:
            _clean_text(self, "park")


class Release(msgspec.Struct, frozen=True):
    """Give back unstarted, visible at once in its old place; the delivery is not counted."""

    delivery: Delivery


class Expire(msgspec.Struct, frozen=True):
    """Its ``expires_at`` passed before it started."""

    delivery: Delivery


class Revoke(msgspec.Struct, frozen=True):
    """Stopped because it was revoked."""

    delivery: Delivery


Settlement = Ack | Delegate | RetryLater | Nack | DeadLetter | Defer | Release | Expire | Revoke
"""What a worker says of a delivery. Each delivery is settled once."""


class Settled(Enum):
    """What became of a settlement."""

    DONE = "done"
    REPEATED = "repeated"  # this very settlement took effect before; nothing changed
    LEASE_LOST = "lease_lost"  # the token is no longer current; nothing changed


class LeaseStatus(Enum):
    """What `Reserver.extend` says of a delivery."""

    HELD = "held"
    CANCEL_REQUESTED = "cancel_requested"  # held, and the job was revoked
    TERMINATE_REQUESTED = "terminate_requested"  # and is to be ended by force, where that can be
    LOST = "lost"


class Enqueued(msgspec.Struct, frozen=True, gc=False):
    """``created`` is false where the idempotency key already stood for ``job_id``."""

    job_id: str
    created: bool


class Exchange(msgspec.Struct, frozen=True, kw_only=True):
    """The answer of one exchange.

    ``settled`` is parallel to the settlements. ``next_due_at`` is when the store next has
    something to do for these queues by itself: the earliest future visibility or lease end.
    ``waiting_priority`` is the highest priority that is still ready and was not reserved.
    ``readied`` are jobs that the settlements left with nothing to wait for, at most `MOST_READIED`
    in no particular order, for whoever has to tell others of them. They may be among the
    deliveries.
    """

    settled: Sequence[Settled] = ()
    deliveries: Sequence[Delivery] = ()
    dropped: Sequence[Dropped] = ()
    readied: Sequence[Readied] = ()
    next_due_at: float | None = None
    waiting_priority: int | None = None
