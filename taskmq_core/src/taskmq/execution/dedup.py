"""Deduplicate runs: of a task's jobs with one dedup key, only one runs within a time window.

A claim is a named lease owned by the job, so its own retries and redeliveries pass. It is taken
just before the task runs, renewed while the job runs, awaits a retry or is suspended, and extended
to the window after a success. A permanent failure or a revocation releases it. A job that the store
ends by itself (after too many lost workers) cannot release its claim, so an unrenewed claim expires
after two job leases.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from taskmq.client.runtime import Runtime
from taskmq.codec import SKIPPED, Payload
from taskmq.errors import MessageError, TransportError
from taskmq.jobs.deliveries import DEDUP_PREFIX
from taskmq.jobs.envelope import Envelope, load
from taskmq.jobs.key_scopes import dedup_claim
from taskmq.jobs.limits import without_lengths
from taskmq.transport import Ack, DeadLetter, Delegate, Delivery, Expire, Nack, Revoke, Settlement

__all__ = ["Dedup", "is_final", "skipped"]

logger = logging.getLogger("taskmq.dedup")

KEY_MARKER = b'"dedup":"'
"""Present in every envelope with a dedup key, so most others need no decoding."""


class Running(Protocol):
    """A running job."""

    @property
    def delivery(self) -> Delivery: ...


class Ended(Protocol):
    """The part of a `taskmq.execution.executor.Outcome` that deduplication needs."""

    @property
    def settlement(self) -> Settlement: ...

    @property
    def runtime(self) -> float: ...


def skipped(envelope: Envelope) -> Payload:
    """The result of a job that was skipped as a duplicate."""
    return Payload(SKIPPED, msgspec.json.encode({"dedup": envelope.dedup}))


class Dedup:
    """The dedup claims of one app's jobs. Thread-safe.

    Only jobs with a key have a cost: two calls to the store before each run, and one after.

    ``hold`` is how long a claim lasts without being renewed, in seconds.
    """

    def __init__(self, runtime: Runtime, *, lease: float, closes: bool = True) -> None:
        """``lease`` is the worker's lease. ``closes`` is false in a child process: the parent both
        renews and closes claims, so that the two cannot race."""
        self.hold = 2 * lease
        self._owner = runtime
        self._closes = closes
        self._lock = threading.Lock()
        self._renewing: str | None = None
        """The job whose claim `renew` has looked at last. It holds the lock meanwhile."""

    def claim(self, delivery: Delivery, envelope: Envelope) -> bool:
        """Whether this job may do the work. Raises `TransportError`."""
        return self._is_free_of_old_claim(delivery, envelope) and self._acquire(
            delivery, envelope, self.hold
        )

    def _is_free_of_old_claim(self, delivery: Delivery, envelope: Envelope) -> bool:
        """Up to 0.5.0, claims were stored without their task. If such a claim is this job's own,
        the check ends it."""
        name, store = DEDUP_PREFIX + without_lengths(str(envelope.dedup)), self._owner.transport
        return store.acquire(name, delivery.job_id, 0.0)

    def close(self, settlement: Settlement, envelope: Envelope, *, lost: bool = False) -> None:
        """After a run, extend the claim for the window or the next attempt, or release it.

        Call this before the settlement is stored: a crash in between repeats the run but loses
        nothing. With ``lost``, another worker owns the job, so only a success is recorded.
        Delegation counts as success. Store errors are logged, and the claim then expires.
        """
        if self._closes and not (lost and not isinstance(settlement, Ack)):
            self._close(settlement, envelope)

    def give_up(self, delivery: Delivery, envelope: Envelope) -> None:
        """Release the claim of a job that did not run. Store errors are ignored."""
        try:
            self._owner.transport.surrender(self._name(envelope), delivery.job_id)
        except TransportError as error:
            logger.debug("dedup key not released: %s", error)

    def closing(
        self, done: Callable[[Any], None], jobs_of: Callable[[Any], Sequence[Ended]] | None = None
    ) -> Callable[[Any], None]:
        """Wrap ``done`` so that it first closes the claim of a job that ran in a child process.
        ``jobs_of`` splits the outcome of a batch."""

        def close_and_notify(ended: Ended) -> None:
            for job in (ended,) if jobs_of is None else jobs_of(ended):
                envelope = _load(job.settlement.delivery)
                if envelope is not None and job.runtime > 0:  # otherwise it was skipped or deferred
                    self._close(job.settlement, envelope)
            done(ended)

        return close_and_notify

    def renew(self, running: Mapping[str, Running]) -> None:
        """Renew the claims of running jobs. A job leaves ``running`` before its claim is closed."""
        for job in list(running.values()):
            envelope = _load(job.delivery)
            if envelope is None:
                continue
            with self._lock:
                self._renewing = job.delivery.job_id
                if job.delivery.job_id not in running:
                    continue
                try:
                    held = self._acquire(job.delivery, envelope, self.hold)
                except TransportError as error:
                    logger.debug("dedup key not renewed: %s", error)
                    continue
            if not held:
                logger.warning(
                    "job %s is still running, but another job has taken its dedup key %r",
                    job.delivery.job_id,
                    envelope.dedup,
                )

    def _close(self, settlement: Settlement, envelope: Envelope) -> None:
        delivery = settlement.delivery
        if self._renewing == delivery.job_id:
            with self._lock:  # wait for the renewal, which would otherwise undo this
                self._renewing = None
        try:
            if isinstance(settlement, (Ack, Delegate)):
                self._acquire(delivery, envelope, envelope.dedup_ttl)
            elif is_final(settlement, envelope):
                self._owner.transport.surrender(self._name(envelope), delivery.job_id)
            else:
                delay = getattr(settlement, "delay", 0.0)
                self._acquire(delivery, envelope, delay + self.hold)
        except TransportError as error:
            logger.warning(
                "cannot update dedup key %r of job %s; it expires in %g s: %s",
                envelope.dedup,
                delivery.job_id,
                self.hold,
                error,
            )

    def _acquire(self, delivery: Delivery, envelope: Envelope, ttl: float) -> bool:
        return self._owner.transport.acquire(self._name(envelope), delivery.job_id, ttl)

    def _name(self, envelope: Envelope) -> str:
        return DEDUP_PREFIX + dedup_claim(envelope, self._owner.middleware.scope_headers)


def is_final(settlement: Settlement, envelope: Envelope) -> bool:
    """Whether the settlement ends the job without success."""
    if isinstance(settlement, Nack):  # the store dead-letters it at max_deliveries
        reclaims = settlement.delivery.reclaims + 1
        return envelope.ack == "on_receipt" or reclaims >= envelope.max_deliveries
    return isinstance(settlement, (DeadLetter, Expire, Revoke))


def _load(delivery: Delivery) -> Envelope | None:
    """The envelope of a job with a dedup key, otherwise ``None``."""
    if KEY_MARKER not in delivery.envelope:
        return None
    try:
        envelope = load(delivery.envelope)
    except MessageError:
        return None
    return envelope if envelope.dedup is not None else None
