"""Convert instants between this host's clock and that of a store's server.

A server decides by its own clock when a job is due or has expired. Callers give and get instants
by theirs, so a delay lasts as long as they said however far the two clocks differ. The bytes of an
envelope keep the producer's instants: only the fields that the store indexes are converted.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar, cast

from msgspec.structs import asdict, replace

from taskmq.base.clock import Clock, SystemClock
from taskmq.errors import TransportError
from taskmq.jobs.deliveries import ON_HOLD
from taskmq.jobs.envelope import Envelope, Sealed
from taskmq.records import JobRecord

from . import Ack, Delegate, Exchange, RetryLater, Settlement
from .scans import JobScan, ScanPage

__all__ = ["ServerClock", "have_instants", "shifted"]

Record = TypeVar("Record", bound="JobRecord | None")

TOLERANCE = 0.05
"""Seconds. A smaller difference is ignored, so synchronized hosts convert nothing."""
MAX_AGE = 30.0
"""Seconds after which the difference is measured again, when it is next needed."""
INSTANTS = (
    "enqueued_at", "visible_at", "expires_at", "started_at", "finished_at", "lease_until",
    "parked_at", "revoked_at",
)  # fmt: skip


class ServerClock:
    """``read`` returns the server's time, and raises `TransportError`. With another clock than the
    system's, the store is told the time, so nothing is measured or converted."""

    def __init__(self, clock: Clock, read: Callable[[], float]) -> None:
        self._clock, self._read = clock, read
        self._is_injected = not isinstance(clock, SystemClock)
        self._measured_at = self._measured_at_monotonic = self._retry_at = -math.inf
        self.last_offset = 0.0
        """The server's time minus this host's, as last measured."""

    def is_current(self) -> bool:
        """Whether `last_offset` is recent, and this host's clock has not been set since."""
        if self._is_injected:
            return True
        age = self._clock.monotonic() - self._measured_at_monotonic
        return age < MAX_AGE and abs(self._clock.now() - self._measured_at - age) < TOLERANCE

    def offset(self, read: Callable[[], float] | None = None) -> float:
        """The server's time minus this host's. Raises `TransportError` if it must be measured."""
        if not self.is_current():
            asked_at = self._clock.now()
            self.observe(asked_at, (read or self._read)())
        return self.last_offset

    def best_offset(self) -> float:
        """`offset`, or the last one in an outage. It is for a reply, which must not be lost."""
        if not self.is_current() and self._clock.monotonic() >= self._retry_at:
            try:
                self.offset()
            except TransportError:
                self._retry_at = self._clock.monotonic() + MAX_AGE
        return self.last_offset

    def observe(self, asked_at: float, server_time: float) -> None:
        """Learn from the reply to a request that was sent at ``asked_at``, by this host's clock."""
        if self._is_injected:
            return
        now = self._clock.now()
        least, most = server_time - now, server_time - asked_at
        # A slow reply fits many offsets. Most of its time is usually spent on connecting.
        fitting = (x for x in (self.last_offset, 0.0) if least - TOLERANCE <= x <= most + TOLERANCE)
        self.last_offset = next(fitting, least)
        self._measured_at, self._measured_at_monotonic = now, self._clock.monotonic()

    # -- requests ----------------------------------------------------------------------------

    def needs_no_change(self, job: Sealed) -> bool:
        """Whether `jobs` would return the job as it is, without a request."""
        return not have_instants((job,)) or (self.is_current() and not self.last_offset)

    def jobs(
        self, sealed: Sequence[Sealed], read: Callable[[], float] | None = None
    ) -> Sequence[Sealed]:
        """The jobs with the server's instants. Raises `TransportError`."""
        if not have_instants(sealed) or not (offset := self.offset(read)):
            return sealed
        return [Sealed(shifted(job.envelope, offset), job.data, job.capacity) for job in sealed]

    def replacements(self, sealed: Mapping[str, Sealed]) -> Mapping[str, Sealed]:
        """`jobs`, by id."""
        return dict(zip(sealed, self.jobs(list(sealed.values())), strict=True))

    def settlements(self, settlements: Sequence[Settlement]) -> Sequence[Settlement]:
        """`jobs`, for those that settlements store."""
        for each in settlements:
            if type(each) is not Ack or each.spawn:
                return [self._settlement(each) for each in settlements]
        return settlements

    def _settlement(self, settlement: Settlement) -> Settlement:
        match settlement:
            case Ack(spawn=jobs) if jobs:
                return replace(settlement, spawn=self.jobs(jobs))
            case Delegate(jobs=jobs):
                return replace(settlement, jobs=self.jobs(jobs))
            case RetryLater(envelope=Sealed() as job):
                return replace(settlement, envelope=self.jobs((job,))[0])
        return settlement

    def scan(self, wanted: JobScan, run: Callable[[JobScan], ScanPage]) -> ScanPage:
        """Run a scan with the server's instants, and convert its records back."""
        if not (offset := self.offset()):
            return run(wanted)
        since, until = _plus(wanted.since, offset), _plus(wanted.until, offset)
        page = run(replace(wanted, now=wanted.now + offset, since=since, until=until))
        return replace(page, jobs=self.records(page.jobs))

    # -- replies -----------------------------------------------------------------------------

    def exchange(self, answer: Exchange) -> Exchange:
        """The answer with this host's instants, except for the leases of its deliveries."""
        if not (answer.next_due_at or answer.readied) or not (offset := self.best_offset()):
            return answer
        readied = [replace(job, visible_at=job.visible_at - offset) for job in answer.readied]
        return replace(answer, next_due_at=_plus(answer.next_due_at, -offset), readied=readied)

    def records(self, records: list[Record]) -> list[Record]:
        """The records with this host's instants."""
        if not any(records) or not (offset := self.best_offset()):
            return records
        converted = [_shifted_record(each, -offset) for each in records]
        return cast("list[Record]", converted)


def have_instants(sealed: Sequence[Sealed]) -> bool:
    """Whether any of the jobs has a delay or an expiry."""
    for job in sealed:  # Each submit comes here, and `any` takes twice as long.
        if job.envelope.eta is not None or job.envelope.expires_at is not None:
            return True
    return False


def shifted(envelope: Envelope, offset: float) -> Envelope:
    """The envelope with the instants that a store acts on later by ``offset`` seconds."""
    unique = envelope.unique
    return replace(
        envelope,
        eta=_plus(envelope.eta, offset),
        expires_at=_plus(envelope.expires_at, offset),
        unique=unique and replace(unique, deadline=_plus(unique.deadline, offset)),
    )


def _shifted_record(job: JobRecord | None, offset: float) -> JobRecord | None:
    if job is None:
        return None
    fields = asdict(job)
    instants = {name: _plus(fields[name], offset) for name in INSTANTS}
    history = tuple(replace(entry, at=entry.at + offset) for entry in job.history)
    return replace(job, history=history, **instants)


def _plus(instant: float | None, offset: float) -> float | None:
    """0 means unknown or at once, and `ON_HOLD` means never."""
    return instant + offset if instant and instant != ON_HOLD else instant
