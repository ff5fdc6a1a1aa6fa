"""Settle finished jobs and reserve new ones, in one call to the store."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence

import msgspec

from taskmq.app import App
from taskmq.envelope import load
from taskmq.errors import (
    MalformedEnvelope,
    TransportError,
    TransportUnavailable,
    UnsupportedVersion,
)
from taskmq.events import JobDropped, TransportFailed
from taskmq.execution.executor import never_ran
from taskmq.records import Dropped
from taskmq.transport import (
    Ack,
    DeadLetter,
    Delivery,
    Exchange,
    Expire,
    Reservation,
    Revoke,
    Settled,
    Settlement,
)

from .backoff import FIRST, Backoff
from .lease_renewal import LeaseKeeper
from .quotas import Quotas
from .refused_settlements import FATAL, settle_separately, split_by_size
from .report import SettlementCounts
from .stall_detection import LoopPhase, StallDetector
from .time_limits import TimeLimits
from .timing import REAL, Timing
from .withdrawal import Recall

__all__ = ["Fetcher"]

logger = logging.getLogger("taskmq.worker")


class Fetcher:
    """Makes every settle and reserve call of one worker.

    During an outage, settlements stay in ``unsent`` and ``resume_at`` (monotonic) is the time of
    the next attempt.
    """

    def __init__(
        self,
        app: App,
        *,
        worker: str,
        queues: Mapping[str, int],
        lease: float,
        keeper: LeaseKeeper,
        pace: Timing = REAL,
        on_settled: Callable[[Sequence[Settlement]], None] | None = None,
        on_dropped: Callable[[Sequence[Dropped]], None] | None = None,
        on_leases_lost: Callable[[Sequence[Delivery]], None] | None = None,
    ) -> None:
        self.unsent: list[Settlement] = []
        self.sending: list[Settlement] = []
        """What is on its way to the store, and may not get there if the process ends now."""
        self.resume_at = 0.0
        self.stall_detector = StallDetector()
        self.tally = SettlementCounts()
        self.time_limits = TimeLimits()
        self._app = app
        self._transport = app.transport
        self._worker = worker
        self._queues = queues
        self._quotas = Quotas(queues, app.config.queues)
        self._lease = lease
        self._keeper = keeper
        self._on_settled = on_settled
        self._on_dropped = on_dropped
        self._on_leases_lost = on_leases_lost
        self._monotonic = pace.monotonic
        self._backoff = Backoff(pace.draw)
        self._down_since = 0.0
        self.refusal: tuple[float, str] | None = None
        """Since when (``pace.monotonic()``) and why a reachable store takes no settlement."""
        self._unstarted: set[int] = set()  # deliveries that were revoked before they started

    def consume(self, queues: Mapping[str, int]) -> None:
        """Reserve from these queues from now on, by weight. From any thread."""
        self._queues = queues
        self._quotas.watch(queues)

    @property
    def held_bytes(self) -> int:
        """The size of the deliveries that are not settled yet."""
        return self._keeper.bytes

    @property
    def is_answered(self) -> bool:
        """Whether the store answered last time."""
        return not self._backoff.failures

    def exchange(self, limit: int | None) -> Exchange | None:
        """Send what is unsent and reserve up to ``limit`` (``None``: reserve nothing, look at
        nothing). ``None`` if the store did not answer. Raises `StoreCorrupt`, `SchemaMismatch`.
        """
        settlements, self.unsent = split_by_size(self.unsent)
        self.sending = settlements
        if settlements:
            self._quotas.let_go(settlement.delivery for settlement in settlements)
            self._keeper.let_go(settlements)
        reservation = None if limit is None or not self._queues else self._reservation(limit)
        began = self._monotonic()
        try:
            answer = self._call(settlements, reservation)
        except FATAL:
            raise
        except TransportUnavailable as error:
            self.refusal = None
            self._keep(settlements)
            self._failed(error, began)
            return None
        except Exception as error:
            if not isinstance(error, TransportError):
                logger.exception("unexpected error from the store")
            self._isolate(settlements, error, began)
            return None
        if self._backoff.failures:
            self._recovered()
        if settlements:
            self._account(settlements, answer.settled)
        if answer.deliveries:
            deliveries = self.time_limits.apply(answer.deliveries)
            if deliveries is not answer.deliveries:
                answer = msgspec.structs.replace(answer, deliveries=deliveries)
            self._keeper.hold(answer.deliveries)
            self._quotas.hold(answer.deliveries)
        if answer.dropped:
            self.report_dropped(answer.dropped)
        return answer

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

    def _reservation(self, limit: int) -> Reservation:
        return Reservation(
            queues=self._queues,
            worker=self._worker,
            lease=self._lease,
            limit=limit,
            quotas=self._quotas.left(),
        )

    def _account(self, settlements: Sequence[Settlement], settled: Sequence[Settled]) -> None:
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
            done = self._account_unstarted(settlements, done)
        self.tally.add(done)
        if self._on_settled is not None:
            self._on_settled(done)
        if self._on_dropped is not None:
            dropped = [dropped_by(each) for each in done if type(each) is not Ack]
            self._notify_dropped([job for job in dropped if job is not None])

    def _account_unstarted(
        self, settlements: Sequence[Settlement], done: Sequence[Settlement]
    ) -> Sequence[Settlement]:
        """Report jobs revoked before they started; return the other accepted settlements."""
        unstarted = {id(each.delivery) for each in settlements} & self._unstarted
        self._unstarted -= unstarted
        over = [each.delivery for each in done if id(each.delivery) in unstarted]
        if over:
            self.report_dropped([about(delivery, Recall.REVOKED.value) for delivery in over])
        return [each for each in done if id(each.delivery) not in unstarted]

    def report_dropped(self, dropped: Sequence[Dropped]) -> None:
        """Log, emit events and call hooks for jobs that ended without running."""
        for job in dropped:
            logger.info("job %s of task %s dropped: %s", job.job_id, job.task, job.reason)
        if self._app.emitter.active:
            now = self._app.clock.now()
            self._app.emitter.emit(
                *(
                    JobDropped(
                        at=now, job_id=job.job_id, task=job.task, queue=job.queue, reason=job.reason
                    )
                    for job in dropped
                )
            )
        self._notify_dropped(dropped)

    def _notify_dropped(self, dropped: Sequence[Dropped]) -> None:
        if dropped and self._on_dropped is not None:
            self._on_dropped(dropped)

    # -- a store that does not answer --------------------------------------------------------

    def _keep(self, settlements: list[Settlement]) -> None:
        """Keep the leases and resend these settlements in the next exchange."""
        self.unsent = settlements + self.unsent
        self._keeper.hold(settlement.delivery for settlement in settlements)
        self._quotas.hold(settlement.delivery for settlement in settlements)

    def _failed(self, error: Exception, began: float) -> None:
        now = self._monotonic()
        # An attempt that was in vain for seconds was a wait already.
        delay = max(self._backoff.next() - (now - began), FIRST / 2)
        self.resume_at = now + delay
        if self._backoff.failures == 1:
            self._down_since = self._monotonic()
            logger.warning("the store is unavailable, retrying until it recovers: %s", error)
        if self._app.emitter.active:
            self._app.emitter.emit(
                TransportFailed(
                    at=self._app.clock.now(),
                    operation="exchange",
                    error=str(error),
                    retry_in=delay,
                )
            )

    def _recovered(self) -> None:
        logger.info(
            "the store is available again after %.1f s and %d attempts",
            self._monotonic() - self._down_since,
            self._backoff.failures,
        )
        self._backoff.reset()
        self.refusal = None
        self.resume_at = 0.0

    def _isolate(self, settlements: list[Settlement], error: Exception, began: float) -> None:
        """Settle one by one after an error other than an outage, so one cannot block the rest."""
        isolated = settle_separately(self._transport, settlements)
        if isolated.done:
            self._account(isolated.done, isolated.answers)
        if isolated.left:
            self._keep(isolated.left)
        since = self.refusal[0] if self.refusal else began
        self.refusal = (since, str(error)) if isolated.left else None
        if isolated.left or not isolated.done:
            self._failed(error, began)


def dropped_by(settlement: Settlement) -> Dropped | None:
    """The record for `WorkerHook.on_dropped`, or ``None`` if the job was attempted."""
    if isinstance(settlement, Expire):
        return about(settlement.delivery, "expired")
    if isinstance(settlement, DeadLetter) and never_ran(settlement):
        return about(settlement.delivery, settlement.reason)
    return None


def about(delivery: Delivery, reason: str) -> Dropped:
    """Build the `Dropped` record of a job that never started."""
    try:
        task = load(delivery.envelope).task
    except (MalformedEnvelope, UnsupportedVersion):
        task = ""
    return Dropped(delivery.job_id, task, delivery.queue, reason)
