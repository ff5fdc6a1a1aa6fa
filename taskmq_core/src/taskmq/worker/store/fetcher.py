"""Settle finished jobs and reserve new ones, in one call to the store."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence

import msgspec

from taskmq.base.stall_detection import LoopPhase, StallDetector
from taskmq.client.runtime import Runtime
from taskmq.errors import (
    MalformedEnvelope,
    TaskmqError,
    TransportError,
    TransportUnavailable,
    UnsupportedVersion,
)
from taskmq.events import JobDropped, TransportFailed
from taskmq.execution.dedup import is_final
from taskmq.execution.executor import never_ran
from taskmq.execution.failure_hooks import hook_job
from taskmq.jobs.envelope import Sealed, load, try_load
from taskmq.jobs.kept_arguments import with_kept_arguments
from taskmq.jobs.limits import Limit
from taskmq.records import Dropped
from taskmq.transport import (
    Ack,
    DeadLetter,
    Delivery,
    Exchange,
    Expire,
    Nack,
    Reservation,
    Revoke,
    Settled,
    Settlement,
    keeps_jobs,
)
from taskmq.worker.flow.gates import GateCheck
from taskmq.worker.flow.quotas import Quotas
from taskmq.worker.flow.time_limits import TimeLimits
from taskmq.worker.leases.lease_renewal import LeaseKeeper
from taskmq.worker.leases.withdrawal import Recall
from taskmq.worker.monitoring.report import SettlementCounts
from taskmq.worker.timing import REAL, Timing

from .backoff import FIRST_DELAY, Backoff
from .refused_settlements import FATAL, REFUSED, settle_separately, split_by_size

__all__ = ["Fetcher"]

logger = logging.getLogger("taskmq.worker")

OUTSIDE_ATTEMPTS = (
    REFUSED,
    "deadlock",
    "dedup_unavailable",
    "payload_damaged",
    "payload_missing",
    "undecodable_entry",
    "unstorable_input",
)
"""With `never_ran`, the reasons of the dead letters that no attempt has made."""
REJECTION = "taskmq.errors.RejectJob"
"""A task can reject its job with any reason."""


class Fetcher:
    """Makes every settle and reserve call of one worker.

    During an outage, settlements stay in ``unsent`` and ``resume_at`` (monotonic) is the time of
    the next attempt.
    """

    def __init__(
        self,
        runtime: Runtime,
        *,
        worker: str,
        queues: Mapping[str, int],
        lease: float,
        keeper: LeaseKeeper,
        aging: float | None = None,
        timing: Timing = REAL,
        on_settled: Callable[[Sequence[Settlement]], None] | None = None,
        on_dropped: Callable[[Sequence[Dropped]], None] | None = None,
        on_leases_lost: Callable[[Sequence[Delivery]], None] | None = None,
    ) -> None:
        self.unsent: list[Settlement] = []
        self.sending: list[Settlement] = []
        """The settlements of the current call, which may be lost if the process exits now."""
        self.resume_at = 0.0
        self.stall_detector = StallDetector()
        self.counts = SettlementCounts()
        self.time_limits = TimeLimits(runtime.front_end.limits_left_to_workers())
        self.gates = GateCheck(runtime, keeper)
        self.rates: Mapping[str, Limit] = {}
        """See `Reservation.rates`."""
        self.aging = aging
        """See `Reservation.aging`."""
        self.has_added_jobs = False
        """Whether the store has got jobs from this worker since the last exchange began."""
        self._hook_jobs: list[Sealed] = []  # not stored yet
        self._runtime = runtime
        self._transport = runtime.transport
        self._worker = worker
        self._queues = queues
        quotas = Quotas(runtime.config.queues)
        self._quotas = quotas if quotas.limits else None
        self._lease = lease
        self._keeper = keeper
        self._on_settled = on_settled
        self._on_dropped = on_dropped
        self._on_leases_lost = on_leases_lost
        self._monotonic = timing.monotonic
        self._backoff = Backoff(timing.draw)
        self._down_since = 0.0
        self.refusal: tuple[float, str] | None = None
        """The start time (monotonic) and error while a reachable store refuses settlements."""
        self._unstarted: set[int] = set()  # deliveries that were revoked before they started

    def consume(self, queues: Mapping[str, int]) -> None:
        """Replace the queues to reserve from, and their weights. Thread-safe."""
        self._queues = queues

    @property
    def held_bytes(self) -> int:
        """The size of the deliveries that are not settled yet."""
        return self._keeper.bytes

    @property
    def is_store_available(self) -> bool:
        """Whether the last call to the store succeeded."""
        return not self._backoff.failures

    def exchange(
        self, limit: int | None, idle_slots: int = 0, free_slots: int | None = None
    ) -> Exchange | None:
        """Send the unsent settlements and reserve up to ``limit`` deliveries.

        With a ``limit`` of ``None``, the queues are not read at all. Returns ``None`` if the call
        failed. See `Reservation` for the slots. Raises `StoreCorrupt` and `SchemaMismatch`.
        """
        settlements, self.unsent = self.unsent, []
        if len(settlements) > 1:
            settlements, self.unsent = split_by_size(settlements)
        if max_bytes := self._runtime.config.keep_arguments:
            settlements = [with_kept_arguments(each, max_bytes) for each in settlements]
        self.sending, self.has_added_jobs = settlements, False
        if settlements:
            if self._quotas is not None:
                self._quotas.release(settlement.delivery for settlement in settlements)
            self._keeper.stop_renewing(settlements)
        reserves = limit is not None and self._queues
        if reserves:
            self.protect_own_jobs()
        reservation = self._reservation(limit or 0, idle_slots, free_slots) if reserves else None
        started_at, requested_at = self._monotonic(), self._keeper.now()
        try:
            response = self._call(settlements, reservation)
        except FATAL:
            raise
        except TransportUnavailable as error:
            self.refusal = None
            self._keep_for_retry(settlements)
            self._record_failure(error, started_at)
            return None
        except Exception as error:
            if not isinstance(error, TransportError):
                logger.exception("unexpected error from the store")
            self._isolate(settlements, error, started_at)
            return None
        if self._backoff.failures:
            self._record_recovery()
        if self._hook_jobs:
            self._queue_failure_hooks(())
        if settlements:
            self._record_settled(settlements, response.settled)
        if response.deliveries:
            deliveries, releases = self.gates.split(response.deliveries)
            if releases:
                self._keep_for_retry(list(releases))
            if self.time_limits.has_defaults:
                deliveries = self.time_limits.apply(deliveries)
            if deliveries is not response.deliveries:
                response = msgspec.structs.replace(response, deliveries=deliveries)
            self._hold(deliveries, requested_at)
        if response.dropped:
            self.report_dropped(response.dropped)
        return response

    def protect_own_jobs(self) -> None:
        """Renew the leases that ran out during a pause, before a call that reclaims."""
        if self.is_store_available:
            self._keeper.renew_if_overdue()

    def revoke_unstarted(self, delivery: Delivery) -> Revoke:
        """Build the settlement of a delivery revoked before it started. Thread-safe.

        No attempt runs that could report it, so it is reported as dropped once the store accepts
        it.
        """
        self._unstarted.add(id(delivery))
        return Revoke(delivery)

    def _call(self, settlements: Sequence[Settlement], reservation: Reservation | None) -> Exchange:
        self.stall_detector.at(LoopPhase.STORE)
        try:
            return self._transport.exchange(settlements, reservation)
        finally:
            self.sending = []
            self.stall_detector.at(LoopPhase.WORKING)

    def _hold(self, deliveries: Sequence[Delivery], requested_at: float = -math.inf) -> None:
        self._keeper.hold(deliveries, requested_at)
        if self._quotas is not None:
            self._quotas.hold(deliveries)

    def _reservation(self, limit: int, idle_slots: int, free_slots: int | None) -> Reservation:
        queues = self._queues  # another thread may replace them
        return Reservation(
            queues=queues,
            worker=self._worker,
            lease=self._lease,
            limit=limit,
            quotas={} if self._quotas is None else self._quotas.remaining(queues),
            rates=self.rates,
            aging=self.aging,
            idle_slots=idle_slots,
            free_slots=free_slots,
            at_most_once=self._runtime.front_end.at_most_once_tasks,
        )

    def _record_settled(
        self, settlements: Sequence[Settlement], settled: Sequence[Settled]
    ) -> None:
        done: Sequence[Settlement] = settlements
        if settled.count(Settled.LEASE_LOST):
            done = accepted = []
            for settlement, status in zip(settlements, settled, strict=True):
                if status is not Settled.LEASE_LOST:
                    accepted.append(settlement)
                    continue
                logger.warning(
                    "job %s: %s refused because its lease was lost; another worker may run the job",
                    settlement.delivery.job_id,
                    type(settlement).__name__,
                )
                if self._on_leases_lost is not None:
                    self._on_leases_lost([settlement.delivery])
        if self._unstarted:
            done = self._record_unstarted(settlements, done)
        self.counts.kinds.update(map(type, done))
        if set(map(type, done)) != {Ack}:
            self.queue_hooks_for(done)
        if self._runtime.front_end.report_endings is not None:
            self._runtime.front_end.report_endings(done)
        if self._on_settled is not None:
            self._on_settled(done)
        if self._on_dropped is not None:
            dropped = [dropped_record_of(each) for each in done if type(each) is not Ack]
            self._notify_dropped([job for job in dropped if job is not None])

    def _record_unstarted(
        self, settlements: Sequence[Settlement], done: Sequence[Settlement]
    ) -> Sequence[Settlement]:
        """Report jobs revoked before they started; return the other accepted settlements."""
        unstarted = {id(each.delivery) for each in settlements} & self._unstarted
        self._unstarted -= unstarted
        revoked = [each.delivery for each in done if id(each.delivery) in unstarted]
        if revoked:
            self.report_dropped(
                [dropped_record(delivery, Recall.REVOKED.value) for delivery in revoked]
            )
        return [each for each in done if id(each.delivery) not in unstarted]

    def report_dropped(self, dropped: Sequence[Dropped]) -> None:
        """Log, emit events and call hooks for jobs that ended without running."""
        self._queue_failure_hooks(dropped)
        for job in dropped:
            logger.info("job %s of task %s dropped: %s", job.job_id, job.task, job.reason)
        if self._runtime.emitter.active:
            now = self._runtime.clock.now()
            self._runtime.emitter.emit(
                *(
                    JobDropped(
                        at=now, job_id=job.job_id, task=job.task, queue=job.queue, reason=job.reason
                    )
                    for job in dropped
                )
            )
        if self._runtime.front_end.report_endings is not None:
            self._runtime.front_end.report_endings(dropped)
        self._notify_dropped(dropped)

    def _notify_dropped(self, dropped: Sequence[Dropped]) -> None:
        if dropped and self._on_dropped is not None:
            self._on_dropped(dropped)

    def queue_hooks_for(self, stored: Sequence[Settlement]) -> None:
        """Have ``on_failure`` called for the jobs that these settlements have failed without it."""
        if failed := list(filter(None, map(_failure_without_hook, stored))):
            self._queue_failure_hooks(failed)

    def _queue_failure_hooks(self, ended: Sequence[Dropped]) -> None:
        """Store the jobs before a delivery starts, which may kill this worker too. After an error,
        the next exchange tries again."""
        if not (self._runtime.front_end.has_native_tasks and keeps_jobs(self._transport)):
            return
        try:
            self._hook_jobs += filter(None, (hook_job(self._runtime, job) for job in ended))
            if self._hook_jobs:
                self._transport.enqueue(self._hook_jobs)
                self._hook_jobs, self.has_added_jobs = [], True
        except TaskmqError as error:
            logger.log(
                logging.WARNING if ended else logging.DEBUG, "cannot queue on_failure: %s", error
            )

    # -- store outages -----------------------------------------------------------------------

    def _keep_for_retry(self, settlements: list[Settlement]) -> None:
        """Keep the leases and send these settlements in the next exchange."""
        self.unsent = settlements + self.unsent
        self._hold([settlement.delivery for settlement in settlements])

    def _record_failure(self, error: Exception, started_at: float) -> None:
        now = self._monotonic()
        # The time that the failed call took counts toward the delay.
        delay = max(self._backoff.next() - (now - started_at), FIRST_DELAY / 2)
        self.resume_at = now + delay
        if self._backoff.failures == 1:
            self._down_since = self._monotonic()
            logger.warning("the store is unavailable, retrying until it recovers: %s", error)
        if self._runtime.emitter.active:
            self._runtime.emitter.emit(
                TransportFailed(
                    at=self._runtime.clock.now(),
                    operation="exchange",
                    error=str(error),
                    retry_in=delay,
                )
            )

    def _record_recovery(self) -> None:
        logger.info(
            "the store is available again after %.1f s and %d attempts",
            self._monotonic() - self._down_since,
            self._backoff.failures,
        )
        self._backoff.reset()
        self.refusal = None
        self.resume_at = 0.0

    def _isolate(self, settlements: list[Settlement], error: Exception, started_at: float) -> None:
        """Settle one by one after an error other than an outage, so one cannot block the rest."""
        isolated = settle_separately(self._transport, settlements)
        if isolated.done:
            self._record_settled(isolated.done, isolated.answers)
        if isolated.left:
            self._keep_for_retry(isolated.left)
        since = self.refusal[0] if self.refusal else started_at
        self.refusal = (since, str(error)) if isolated.left else None
        if isolated.left or not isolated.done:
            self._record_failure(error, started_at)


def is_outside_attempts(letter: DeadLetter) -> bool:
    """Whether neither hooks nor middleware have seen a job's failure."""
    is_listed = letter.reason in OUTSIDE_ATTEMPTS and letter.failure.type != REJECTION
    return is_listed or never_ran(letter)


def _failure_without_hook(settlement: Settlement) -> Dropped | None:
    if isinstance(settlement, DeadLetter) and is_outside_attempts(settlement):
        return dropped_record(settlement.delivery, settlement.reason)
    if isinstance(settlement, Nack) and not settlement.has_called_hook:
        envelope = try_load(settlement.delivery.envelope)
        if envelope is not None and is_final(settlement, envelope):
            return dropped_record(settlement.delivery, "worker_lost")
    return None


def dropped_record_of(settlement: Settlement) -> Dropped | None:
    """The record for `WorkerHook.on_dropped`, or ``None`` if the job was attempted."""
    if isinstance(settlement, Expire):
        return dropped_record(settlement.delivery, "expired")
    if isinstance(settlement, DeadLetter) and never_ran(settlement):
        return dropped_record(settlement.delivery, settlement.reason)
    return None


def dropped_record(delivery: Delivery, reason: str) -> Dropped:
    """Build the `Dropped` record of a job that never started."""
    try:
        task = load(delivery.envelope).task
    except (MalformedEnvelope, UnsupportedVersion):
        task = ""
    return Dropped(delivery.job_id, task, delivery.queue, reason)
