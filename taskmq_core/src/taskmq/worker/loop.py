"""The worker's main loop: moves deliveries and outcomes between the store and the pool.

Each round collects outcomes, releases surplus deliveries, exchanges with the store, submits the new
deliveries to the pool, and waits. The loop waits only on its inbox, and at most until the next
scheduled action.

Waits, backoff and shutdown deadlines use real time, even if a test freezes the app's clock.
Timestamps from the store are compared with the app's clock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from taskmq.app import App
from taskmq.envelope import load
from taskmq.errors import MalformedEnvelope, TransportError, UnsupportedVersion
from taskmq.events import JobDeferred, JobReleased
from taskmq.execution.executor import Outcome
from taskmq.pools import Pool, RunningJob
from taskmq.pools.base import AnnouncesShutdown
from taskmq.support.bounded_waits import wait_interruptibly
from taskmq.transport import MAX_YIELDS, Defer, Delivery, Exchange, Release

from .flow.hook_deliveries import HookDeliveries
from .flow.prefetch import Prefetch
from .flow.rate_limits import Throttle
from .inbox import Inbox
from .leases.interrupt import interrupted_settlement
from .leases.withdrawal import Recall
from .monitoring.stall_detection import LoopPhase
from .store.fetcher import Fetcher
from .store.orphaned_documents import OrphanedDocuments
from .store.outcome_journal import OutcomeJournal
from .store.reconnection import Reconnection
from .store.wakeups import WakeupWatcher
from .timing import REAL, Timing

if TYPE_CHECKING:
    from .flow.batches import BatchCollector

__all__ = ["Loop", "Parts"]

logger = logging.getLogger("taskmq.worker")

MAINTENANCE_INTERVAL = 5.0
IDLE_MAINTENANCE_INTERVAL = 10.0
"""The default, which is also how long a lost wake-up can go unnoticed."""
MAX_WAIT = 10.0
"""Seconds. A loop that waits much longer counts as stuck."""
PLANS_INTERVAL = 1800.0
"""Seconds between prunings of the plans and progress reports of deleted jobs."""
RETENTION_INTERVAL = 60.0
"""Seconds between prunings of dead letters that are past their retention limits."""
BACKLOG_INTERVAL = 0.05
"""Seconds until the next maintenance if the last one left a backlog."""
BACKLOG_SIZE = 1000
"""A maintenance step that handles this many items has probably left a backlog."""
FOREVER = float("inf")
BEHIND_LONG_JOBS = "queued behind long-running jobs"
SHUTDOWN_TIMED_OUT = "the shutdown timeout expired"
STOPPING = "the worker is stopping"
HIGHER_PRIORITY_WAITING = "a job with a higher priority is waiting"
CLEANUP_TIME = 1.0
"""Seconds of the shutdown timeout that are reserved for releasing running jobs and exiting, so that
the whole shutdown fits in the timeout even on a busy machine.
"""
OUTAGE_GRACE = 5.0
"""Seconds for which a stopping worker without running jobs waits for an unavailable store."""
OVERDUE_WAIT = 0.01
"""Seconds to wait if the store's next due time has already passed."""


@dataclass(frozen=True, slots=True)
class Parts:
    """The components that a `Loop` drives."""

    pool: Pool
    inbox: Inbox
    prefetch: Prefetch
    fetcher: Fetcher
    wakeups: WakeupWatcher
    running: Mapping[str, RunningJob]
    """The running jobs by id. The executor maintains it, or the pool if it has children."""
    turn: Callable[[], None]
    """Lets the pool use the loop's thread."""
    throttle: Throttle
    timing: Timing = REAL
    batches: BatchCollector | None = None
    """Set if the app has batch tasks."""
    lease_grace: float | None = None
    """Seconds that the store is asked to give other workers after an outage."""


class Loop:
    """One run of a worker."""

    def __init__(
        self,
        app: App,
        parts: Parts,
        *,
        worker: str,
        shutdown_timeout: float,
        on_deliveries: Callable[[Sequence[Delivery]], Collection[Delivery]] | None = None,
        on_leaving: Callable[[], None] | None = None,
        on_outcomes: Callable[[Sequence[Outcome]], None] | None = None,
        hook_deliveries: HookDeliveries | None = None,
        idle_interval: float | None = None,
    ) -> None:
        self._app = app
        self._pool = parts.pool
        self._inbox = parts.inbox
        self._prefetch = parts.prefetch
        self._fetcher = parts.fetcher
        self._wakeups = parts.wakeups
        self._throttle = parts.throttle
        self._batches = parts.batches
        self._running = parts.running
        self._turn = parts.turn
        self._monotonic = parts.timing.monotonic
        self._worker = worker
        self._shutdown_timeout = shutdown_timeout
        self._on_deliveries = on_deliveries
        self._on_leaving = on_leaving
        self._on_outcomes = on_outcomes
        self._hook_deliveries = (
            HookDeliveries(parts.inbox) if hook_deliveries is None else hook_deliveries
        )

        self.in_pool = 0
        """The number of deliveries submitted to the pool and not finished. A batch is one."""
        self.interrupted: Sequence[Delivery] = ()
        """The running deliveries that this loop aborted and released at shutdown."""
        self.journal = OutcomeJournal(app.transport)
        self._reconnection = Reconnection(app.transport, parts.lease_grace)
        self.activity = 0
        """Counts the rounds in which the store signalled a change or a job finished."""
        self.stall_detector = parts.fetcher.stall_detector
        self._lowest_priority = 0  # priority of the least urgent delivery that may be unstarted
        self._should_poll = True  # the store may have jobs that this loop has not seen
        self._due_at: float | None = None  # app's clock: when the store's next job is due
        self._throttled_until: float | None = None  # app's clock: when a rate-limited job is due
        self._progress_at = 0.0  # when the pool was last seen to start or finish a job
        self._stalled = False  # no job has finished recently, so all running jobs count as long
        self._shutdown_deadline: float | None = None  # end of the shutdown timeout, once stopping
        self._stopped_at = FOREVER
        self._maintain_at = self._prune_dead_letters_at = 0.0
        self._prune_plans_at = self._monotonic() + PLANS_INTERVAL / 6
        self._documents = OrphanedDocuments(app)
        self._is_maintained = False
        self._idle_interval = idle_interval or IDLE_MAINTENANCE_INTERVAL

    # -- the loop ----------------------------------------------------------------------------

    def run(self, *, until_idle: bool = False, deadline: float | None = None) -> None:
        """Run until stopped or, with ``until_idle``, until no work is due.

        Raises ``TimeoutError`` if the loop is not idle at ``deadline`` (monotonic), and the errors
        of `Fetcher.exchange`.
        """
        while not self._inbox.stop_now:
            if self.step(until_idle=until_idle, deadline=deadline):
                return
            self._wait(deadline)
        self._begin_shutdown()

    def step(self, *, until_idle: bool = False, deadline: float | None = None) -> bool:
        """Run one round without its final wait; return whether it was the last. See `run`."""
        self.stall_detector.at(LoopPhase.WORKING)
        self._collect()
        if self._inbox.stop and (
            self._shutdown_deadline is None or self._inbox.stop_within is not None
        ):
            self._begin_shutdown()
        self._release_unwanted()
        if self._throttle:
            self._advance_lines(may_hold=not until_idle)
        self._exchange_if_needed()
        if self._batches is not None:
            self._advance_batches(self._batches, until_idle)
        if self._shutdown_deadline is not None:
            self._save_unsent()
        if self._is_finished(until_idle):
            return True
        if deadline is not None and self._monotonic() >= deadline:
            raise TimeoutError(
                f"worker {self._worker} is not idle: {self.in_pool} jobs are running"
            )
        self._maintain()
        if self._pool.inline:
            self.stall_detector.at(LoopPhase.JOB)
        self._turn()
        return False

    def finish(self) -> int:
        """Send the final settlements; return the number of jobs still running."""
        self.stall_detector.at(LoopPhase.WORKING)
        self._collect()
        if self.in_pool:
            self._interrupt(self._pool.abort())
            self._collect()  # jobs that finished just before the abort
        self._release_collected()
        self._fetcher.unsent += map(interrupted_settlement, self._hook_deliveries.drop_all())
        while self._fetcher.unsent and self._monotonic() < self._give_up_at():
            self._save_unsent()
            if self._fetcher.exchange(None) is None:  # large results take several exchanges
                break
        self.journal.save(self._fetcher.unsent)
        if self._fetcher.unsent:
            kept = f", unless a worker on this host sends them from {self.journal.path}"
            logger.warning(
                "%d outcomes could not be stored; these jobs run again when their leases end%s",
                len(self._fetcher.unsent),
                kept if self.journal.path else "",
            )
        return self.in_pool

    def _save_unsent(self) -> None:
        """Journal unsent settlements at the first failure, as SIGKILL may follow in seconds."""
        self.journal.save(() if self._fetcher.is_store_available else self._fetcher.unsent)

    def _give_up_at(self) -> float:
        """When a stopping worker stops waiting for an unavailable store."""
        if (
            self._fetcher.is_store_available
            or self.in_pool
            or self._hook_deliveries
            or len(self._inbox)
        ):
            return FOREVER
        return max(self._stopped_at, self._progress_at) + OUTAGE_GRACE

    def _collect(self) -> None:
        outcomes = self._inbox.take()
        if outcomes:
            self.in_pool -= len(outcomes)
            self._progress_at, self._stalled = self._monotonic(), False
            self._record_activity()
            self._prefetch.observe(len(outcomes), sum([outcome.runtime for outcome in outcomes]))
            if self._batches is not None:
                outcomes = self._batches.finish(outcomes)
            self._fetcher.unsent += [outcome.settlement for outcome in outcomes]
            if self._on_outcomes is not None:
                self._on_outcomes(outcomes)
        if self._hook_deliveries:
            self._fetcher.unsent += self._hook_deliveries.settled()
            started = self._hook_deliveries.started()
            if started:
                self._submit(started)
        if self._inbox.has_updates:
            self._collect_updates()
        if self._inbox.take_change():
            self._should_poll = True
            self._record_activity()
        if self._due_at is not None and self._app.clock.now() >= self._due_at:
            self._due_at = None
            self._should_poll = True

    def _record_activity(self) -> None:
        self.activity += 1
        interval = max(MAINTENANCE_INTERVAL, self._idle_interval / 10)
        self._maintain_at = min(self._maintain_at, self._monotonic() + interval)

    def _collect_updates(self) -> None:
        self._inbox.has_updates = False
        withdrawn, released = self._inbox.take_withdrawn(), self._inbox.take_released()
        if withdrawn or released:
            self._record_withdrawn(withdrawn, released)
        dropped = self._inbox.take_dropped()
        if dropped:
            self._fetcher.report_dropped(dropped)

    def _exchange_if_needed(self) -> None:
        if self._fetcher.resume_at and self._monotonic() < self._fetcher.resume_at:
            return
        unsent = self._fetcher.unsent
        if not unsent and (not self._should_poll or self._shutdown_deadline is not None):
            return
        limit = (
            None
            if self._shutdown_deadline is not None
            else self._free_capacity(self._long_job_count())
        )
        if unsent or limit:
            self._exchange(limit)

    def _free_capacity(self, stuck: int) -> int:
        held_bytes = self._fetcher.held_bytes if self.in_pool else 0
        wanted = max(0, self._prefetch.target(stuck, held_bytes) - self.in_pool)
        if self._throttle and self._is_release_pending():
            return 0
        if self._batches is not None:
            wanted = self._batches.limit(wanted, self._pool.slots)
        return self._hook_deliveries.room(wanted) if self._hook_deliveries else wanted

    def _exchange(self, limit: int | None) -> None:
        if not limit and not self._pool.unstarted():
            limit = None  # no free slot, and no unstarted job to swap for a more urgent one
        if not self._fetcher.is_store_available and self._shutdown_deadline is None:
            with suppress(TransportError):  # before this exchange reclaims ended leases
                self.journal.replay()
        if self._reconnection.is_pending and limit is not None:
            self._reconnection.announce()
        self._wakeups.prepare()
        self._should_poll = False
        wanted = limit + self._throttle.extra if limit else limit
        requested_at = self._app.clock.now() if self._throttle else 0.0
        response = self._fetcher.exchange(wanted)
        if response is None:
            self._reconnection.is_pending = True
        elif self._throttle:
            self._throttle.confirm_deferrals()
        if response is None or limit is None:
            self._should_poll = True
        else:
            self._should_poll = len(response.deliveries) >= (wanted or 0)
            self._receive(response, limit, requested_at)

    def _receive(self, response: Exchange, limit: int, requested_at: float) -> None:
        deliveries = response.deliveries
        if self._throttle:
            deliveries = self._apply_rate_limits(deliveries, limit, requested_at)
        self._due_at = response.next_due_at
        if self._due_at is not None:
            self._due_at = max(self._due_at, self._app.clock.now() + OVERDUE_WAIT)
        if deliveries:
            deliveries = self._filter_by_hooks(deliveries)
        # A stop was requested during the exchange, or by a hook.
        if deliveries and self._inbox.stop:
            self.in_pool += len(deliveries)
            self._release(list(deliveries), STOPPING)
        elif deliveries:
            self._submit(deliveries)
        waiting = response.waiting_priority
        if waiting is not None and self._lowest_priority < waiting and self._pool.unstarted():
            self._release_below(waiting)

    def _apply_rate_limits(
        self, deliveries: Sequence[Delivery], limit: int, requested_at: float
    ) -> Sequence[Delivery]:
        """Return the deliveries that may start. Rate-limited deliveries wait in their lines, and
        surplus ones are released.
        """
        passed, surplus = self._throttle.admit(
            deliveries, limit, requested_at, is_drained=not self._should_poll
        )
        self._fetcher.unsent += map(Release, surplus)  # reserved beyond the free capacity
        self._report_released(surplus, BEHIND_LONG_JOBS)
        self._should_poll = self._should_poll or bool(surplus)
        return passed

    def _advance_lines(self, *, may_hold: bool) -> None:
        """Start the rate-limited jobs whose turn has come, and defer those that wait long."""
        if self._shutdown_deadline is None:
            started = self._throttle.take(self._free_capacity(self._long_job_count()))
            if started := started and list(self._filter_by_hooks(started)):
                self._submit(started)
            elif (
                self._throttled_until is not None and self._app.clock.now() >= self._throttled_until
            ):
                self._should_poll = True  # the first job of a line has not returned
        may_hold = may_hold and self._shutdown_deadline is None
        self._defer_surplus(self._prefetch.spare(self.in_pool) if may_hold else 0)

    def _is_release_pending(self) -> bool:
        """Whether the watchdog has withdrawn jobs but not reported them. Later jobs must wait."""
        return self._pool.inline and self.in_pool > self._pool.unstarted()

    def _defer_surplus(self, max_held: int) -> None:
        deferred = self._throttle.defer_surplus(max_held)
        self._fetcher.unsent += [Defer(delivery, seconds) for delivery, seconds in deferred]
        if deferred and self._app.emitter.active:
            self._app.emitter.emit(*(self._deferred_event(delivery) for delivery, _ in deferred))

    def _filter_by_hooks(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """The deliveries that no hook refuses or takes."""
        if self._on_deliveries:
            refused = self._on_deliveries(deliveries)
            if refused:
                deliveries = self._revoke_refused(refused, deliveries)
        return self._hook_deliveries.offer(deliveries) if deliveries else deliveries

    def _advance_batches(self, batches: BatchCollector, until_idle: bool) -> None:
        """Start the batches that are due, and the jobs of failed batches."""
        if self._shutdown_deadline is not None:
            self._release_collected()
            return
        ready = batches.take_due(max(0, self._pool.slots - self.in_pool))
        # A job in the solo pool blocks this thread, so no batch may wait for it to end.
        is_blocking = self._pool.inline and (self.in_pool or ready)
        if is_blocking or (until_idle and not self._should_poll):
            ready += batches.close_all()
        if ready:
            self._submit_to_pool(ready)

    def _submit(self, deliveries: Sequence[Delivery]) -> None:
        if self._batches is not None:
            deliveries = self._batches.add(deliveries)
        if deliveries:
            self._submit_to_pool(deliveries)

    def _submit_to_pool(self, deliveries: Sequence[Delivery]) -> None:
        self.in_pool += len(deliveries)
        self._progress_at = self._monotonic()
        last = deliveries[-1].priority
        if not self._pool.unstarted():
            self._lowest_priority = last
        elif deliveries[0].priority > self._lowest_priority:
            # Reorder the waiting deliveries, so that a free slot takes the highest priority.
            waiting = [*self._pool.withdraw(), *deliveries]
            deliveries = sorted(waiting, key=lambda delivery: -delivery.priority)
            self._lowest_priority = deliveries[-1].priority
        else:
            self._lowest_priority = min(self._lowest_priority, last)
        self._pool.submit(deliveries)

    def _revoke_refused(
        self, refused: Collection[Delivery], deliveries: Sequence[Delivery]
    ) -> list[Delivery]:
        """Revoke ``refused`` in an immediate exchange, and return the other deliveries."""
        self._fetcher.unsent += map(self._fetcher.revoke_unstarted, refused)
        self._should_poll = True
        refused_ids = {id(delivery) for delivery in refused}
        return [delivery for delivery in deliveries if id(delivery) not in refused_ids]

    def _wait(self, deadline: float | None) -> None:
        self.stall_detector.at(LoopPhase.WAITING)
        if not self._pool.inline:
            batch_size, seconds = self._prefetch.batch(self.in_pool, self._long_job_count())
            if batch_size > 1 and self._inbox.wait(seconds, batch_size):
                return
        if len(self._inbox) or self._has_unsent_work():
            return
        until, should_watch = [deadline or FOREVER, self._shutdown_deadline or FOREVER], False
        has_room = self._throttle and self._free_capacity(self._long_job_count())
        self._throttled_until = self._throttle.next_at() if has_room else None
        if self._throttled_until is not None:
            until.append(self._monotonic() + self._throttled_until - self._app.clock.now())
        if self._batches is not None:
            until.append(self._batches.due_at)
        if self._pool.unstarted():
            until.append(self._progress_at + self._prefetch.long)
        if self._fetcher.resume_at > self._monotonic():
            until += self._fetcher.resume_at, self._give_up_at()
        else:
            until.append(self._maintain_at)
            if self._shutdown_deadline is None and self._free_capacity(self._long_job_count()):
                if self._should_poll:
                    return
                if self._due_at is not None:
                    until.append(self._monotonic() + self._due_at - self._app.clock.now())
                should_watch = True
        seconds = min(max(0.0, min(until) - self._monotonic()), MAX_WAIT)
        if should_watch:
            self._wakeups.watch()
        wait_interruptibly(self._inbox.wait, seconds)

    def _has_unsent_work(self) -> bool:
        """Whether the next round has something for the store, which is available."""
        is_pending = self._fetcher.unsent or self._throttle.has_arrivals
        return bool(is_pending) and self._fetcher.resume_at <= self._monotonic()

    def _is_finished(self, until_idle: bool) -> bool:
        is_busy = self.in_pool or self._hook_deliveries or self._throttle.has_arrivals
        is_busy = is_busy or (self._batches is not None and self._batches.has_jobs)
        if is_busy or self._fetcher.unsent or len(self._inbox):
            if self._shutdown_deadline is None:
                return False
            return self._monotonic() >= min(self._shutdown_deadline, self._give_up_at())
        if self._shutdown_deadline is not None:
            return True
        if not until_idle or self._should_poll or self._fetcher.resume_at:
            return False
        return self._is_maintained  # maintenance may make more jobs ready

    # -- releasing ---------------------------------------------------------------------------

    def _begin_shutdown(self) -> None:
        """Stop reserving, and release all unstarted deliveries."""
        if self._shutdown_deadline is None and self._on_leaving:
            self._on_leaving()
        self._wakeups.interrupt()
        self._stopped_at = min(self._stopped_at, self._monotonic())
        within, self._inbox.stop_within = self._inbox.stop_within, None
        if self._shutdown_deadline is None or within is not None:
            timeout = self._shutdown_timeout if within is None else within
            deadline = self._monotonic() + timeout - min(CLEANUP_TIME, timeout / 10)
            self._shutdown_deadline = min(deadline, self._shutdown_deadline or FOREVER)
        if isinstance(self._pool, AnnouncesShutdown):
            self._pool.announce_shutdown()
        self._release(self._pool.withdraw(), STOPPING)
        self._release_collected()
        self._defer_surplus(0)

    def _release_collected(self) -> None:
        if self._batches is not None:
            collected = self._batches.withdraw()
            self.in_pool += len(collected)
            self._release(collected, STOPPING)

    def _jobs_of(self, deliveries: list[Delivery]) -> list[Delivery]:
        """The jobs of deliveries that have left the pool, which may be batches."""
        return deliveries if self._batches is None else self._batches.dissolve(deliveries)

    def _interrupt(self, deliveries: list[Delivery]) -> None:
        self.in_pool -= len(deliveries)
        self.interrupted = deliveries = self._jobs_of(deliveries)
        self._fetcher.unsent += map(interrupted_settlement, deliveries)
        self._report_released(deliveries, SHUTDOWN_TIMED_OUT)

    def _release_unwanted(self) -> None:
        recalled = self._inbox.take_recalled()
        if recalled:
            self._handle_recalls(recalled)
        unstarted = self._pool.unstarted()
        if not unstarted or self._shutdown_deadline is not None:
            return
        stalled = self._monotonic() - self._progress_at >= self._prefetch.long
        self._stalled = self._stalled or stalled
        surplus = self._prefetch.surplus(self.in_pool, unstarted, self._long_job_count())
        if surplus:
            held = self._pool.withdraw()
            kept = max(0, len(held) - surplus)
            self._keep_or_release(held[:kept], held[kept:], BEHIND_LONG_JOBS)
        if stalled:
            self._progress_at = self._monotonic()  # do not recheck the kept deliveries immediately

    def _release_below(self, priority: int) -> None:
        held = self._pool.withdraw()
        urgent = [delivery for delivery in held if delivery.priority >= priority]
        others = [delivery for delivery in held if delivery.priority < priority]
        self._keep_or_release(urgent, others, HIGHER_PRIORITY_WAITING)

    def _keep_or_release(self, keep: list[Delivery], others: list[Delivery], reason: str) -> None:
        """Resubmit ``keep`` and release ``others``, except those that reached `MAX_YIELDS`."""
        kept = keep + [delivery for delivery in others if delivery.yields >= MAX_YIELDS]
        self._release([delivery for delivery in others if delivery.yields < MAX_YIELDS], reason)
        if kept:
            self._lowest_priority = kept[-1].priority
            self._pool.submit(kept)

    def _handle_recalls(self, recalled: Sequence[tuple[Delivery, Recall]]) -> None:
        """Settle the recalled deliveries that have not started; running ones are unaffected."""
        for delivery, reason in recalled:
            if reason is Recall.LOST:
                self._hook_deliveries.drop(delivery)
        reasons = {id(delivery): reason for delivery, reason in recalled}
        held = self._pool.withdraw()
        if self._batches is not None:
            self.in_pool -= len(held)
            held = self._batches.separate(held, reasons)
            self.in_pool += len(held)
        self._pool.submit([delivery for delivery in held if id(delivery) not in reasons])
        unstarted = [delivery for delivery in held if id(delivery) in reasons]
        for reason in (Recall.LOST, Recall.PAUSED):
            self._release([each for each in unstarted if reasons[id(each)] is reason], reason.value)
        revoked = [each for each in unstarted if reasons[id(each)] is Recall.REVOKED]
        self.in_pool -= len(revoked)
        self._fetcher.unsent += map(self._fetcher.revoke_unstarted, revoked)
        for each in self._throttle.withdraw([delivery for delivery, _ in recalled]):
            is_revoked = reasons[id(each)] is Recall.REVOKED
            settlement = self._fetcher.revoke_unstarted(each) if is_revoked else Release(each)
            self._fetcher.unsent.append(settlement)

    def _release(self, deliveries: list[Delivery], reason: str) -> None:
        self.in_pool -= len(deliveries)
        deliveries = self._jobs_of(deliveries)
        self._throttle.refund(deliveries)
        self._fetcher.unsent += map(Release, deliveries)
        self._report_released(deliveries, reason)

    def _record_withdrawn(self, withdrawn: list[Release], released: list[Release]) -> None:
        """Record the deliveries that the watchdog withdrew while this thread was in a job."""
        self.in_pool -= len(withdrawn) + len(released)
        if self._batches is not None:
            withdrawn, released = (
                list(map(Release, self._jobs_of([release.delivery for release in releases])))
                for releases in (withdrawn, released)
            )
        self._fetcher.unsent += withdrawn
        self._fetcher.counts.add(released)
        deliveries = [release.delivery for release in withdrawn + released]
        self._throttle.refund(deliveries)
        self._report_released(deliveries, BEHIND_LONG_JOBS)
        if released:
            self._should_poll = True  # the last exchange may have preceded their release

    def _report_released(self, deliveries: list[Delivery], reason: str) -> None:
        if deliveries and self._app.emitter.active:
            self._app.emitter.emit(*(self._released_event(each, reason) for each in deliveries))

    def _released_event(self, delivery: Delivery, reason: str) -> JobReleased:
        return JobReleased(reason=reason, **self._event_fields(delivery))

    def _deferred_event(self, delivery: Delivery) -> JobDeferred:
        return JobDeferred(reason="rate_limit", parked=False, **self._event_fields(delivery))

    def _event_fields(self, delivery: Delivery) -> dict[str, Any]:
        task, trace = "", {}
        try:
            envelope = load(delivery.envelope)
            task, trace = envelope.task, envelope.trace
        except (MalformedEnvelope, UnsupportedVersion):
            pass  # released before its envelope was validated
        return {
            "at": self._app.clock.now(),
            "job_id": delivery.job_id,
            "task": task,
            "queue": delivery.queue,
            "trace": trace,
            "worker": self._worker,
        }

    # -- observing ---------------------------------------------------------------------------

    def _long_job_count(self) -> int:
        """The number of slots that are running a long job."""
        if not self.in_pool:
            return 0
        if self._stalled:
            return min(self._pool.slots, self.in_pool - self._pool.unstarted())
        before = self._app.clock.now() - self._prefetch.long
        # Copying the values is atomic, so other threads may change the mapping meanwhile.
        contexts = list(self._running.values())
        if self._batches is not None:
            sharing = self._batches.sharing_a_slot()
            contexts = [context for context in contexts if id(context.delivery) not in sharing]
        return sum([context.started_at < before for context in contexts])

    def _maintain(self) -> None:
        now = self._monotonic()
        if now < self._maintain_at or now < self._fetcher.resume_at:
            return
        if self._shutdown_deadline is not None:  # in an outage, it would delay the exit
            self._maintain_at = now + self._idle_interval
            return
        self._is_maintained = True
        interval = self._idle_interval
        self.stall_detector.at(LoopPhase.STORE)
        if self._reconnection.is_pending:
            self._reconnection.announce()
        try:
            report = self._app.transport.maintain()
            if report.dropped:
                self._fetcher.report_dropped(report.dropped)
            self._documents.may_be_orphaned |= report.purged > 0
            if now >= self._prune_plans_at:
                self._prune_plans_at = now + PLANS_INTERVAL
                self._documents.prune(self.activity, PLANS_INTERVAL)
            done = max(report.reclaimed, report.expired, report.purged, report.keys_purged)
            if max(done, self._prune_dead_letters(now)) >= BACKLOG_SIZE:
                interval = BACKLOG_INTERVAL
        except TransportError as error:
            logger.debug("cannot run maintenance: %s", error)
            self._reconnection.is_pending = True
            interval = min(interval, IDLE_MAINTENANCE_INTERVAL)
        except Exception:
            logger.exception("maintenance failed")
        self.stall_detector.at(LoopPhase.WORKING)
        self._maintain_at = now + interval
        self._should_poll = True

    def _prune_dead_letters(self, now: float) -> int:
        ttl, keep = self._app.config.dead_letter_ttl, self._app.config.max_dead_letters
        if (ttl is None and keep is None) or now < self._prune_dead_letters_at:
            return 0
        count = self._app.dead_letters.prune(ttl=ttl, keep=keep)
        if count:
            logger.info("deleted %d dead letters (dead_letter_ttl, max_dead_letters)", count)
        else:
            self._prune_dead_letters_at = now + min(RETENTION_INTERVAL, ttl or RETENTION_INTERVAL)
        return count
