"""The worker's main loop: moves deliveries and outcomes between the store and the pool.

Each round collects outcomes, releases surplus deliveries, exchanges with the store, submits the new
deliveries to the pool, and waits. The loop waits only on its inbox, and at most until the next
scheduled action. `Fetcher` calls the store. A new delivery passes the rate limits and the hooks,
and then `Dispatcher` gives it to the pool.

Waits, backoff and shutdown deadlines use real time, even if a test freezes the app's clock.
Timestamps from the store are compared with the app's clock.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from taskmq.base.stall_detection import LoopPhase
from taskmq.base.threads.bounded_waits import wait_interruptibly
from taskmq.client.optional_stores import make_cipher
from taskmq.client.runtime import Runtime
from taskmq.errors import TransportError
from taskmq.execution.executor import Outcome
from taskmq.execution.interruption import interrupted_settlement
from taskmq.transport import Delivery, Exchange, Release

from .dispatcher import BEHIND_LONG_JOBS, STOPPING, Dispatcher, HookDeliveries, has_reclaimed
from .flow.prefetch import BATCH_WAIT
from .parts import Parts
from .store.maintenance import Maintenance
from .store.outcome_journal import OutcomeJournal
from .store.reconnection import Reconnection

__all__ = ["Loop", "Parts"]

logger = logging.getLogger("taskmq.worker")

MAX_WAIT = 10.0
"""Seconds. A loop that waits much longer counts as stuck."""
FOREVER = float("inf")
CLEANUP_TIME = 1.0
"""Seconds of the shutdown timeout that are reserved for releasing running jobs and exiting, so that
the whole shutdown fits in the timeout even on a busy machine.
"""
OUTAGE_GRACE = 5.0
"""Seconds for which a stopping worker without running jobs waits for an unavailable store."""
OVERDUE_WAIT = 0.01
"""Seconds to wait if the store's next due time has already passed."""


class Loop:
    """One run of a worker. ``on_deliveries`` returns the deliveries that hooks refuse."""

    def __init__(
        self,
        runtime: Runtime,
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
        self._runtime = runtime
        self._worker = worker
        self._parts = parts
        self._pool = parts.pool
        self._inbox = parts.inbox
        self._fetcher = parts.fetcher
        self._throttle = parts.throttle
        self._batches = parts.batches
        self._monotonic = parts.timing.monotonic
        self._on_leaving = on_leaving
        self._on_outcomes = on_outcomes
        if hook_deliveries is None:
            hook_deliveries = HookDeliveries(parts.inbox)
        self._hook_deliveries = hook_deliveries
        self._dispatcher = Dispatcher(runtime, parts, hook_deliveries, worker, self._send)
        self._look_ahead = self._dispatcher.look_ahead
        self._has_reclaimed = False
        """Whether the last reservation had a job that has lost a worker. Prefetch is then off."""
        self._prefetch = parts.prefetch
        self._at_most_once = parts.at_most_once
        self._on_deliveries = on_deliveries
        self.journal = OutcomeJournal(runtime.transport, make_cipher(runtime.config))
        self._reconnection = Reconnection(runtime.transport, parts.lease_grace)
        self._should_poll = True
        """Whether the store may have jobs that this worker has not seen."""
        self._due_at: float | None = None
        """When the store's next job is due, by the app's clock."""
        self._throttled_until: float | None = None
        """When the next rate-limited job is due, by the app's clock."""
        self._should_listen = True
        """False while the store keeps ready jobs from this worker; see `Exchange.is_throttled`."""
        self._maintenance = Maintenance(
            runtime, parts.fetcher, self._reconnection, self._monotonic, idle_interval
        )
        self._maintain_at = 0.0
        self.activity = 0
        """Counts the rounds in which the store signalled a change or a job finished."""
        self._shutdown_timeout = shutdown_timeout
        self._shutdown_deadline: float | None = None  # end of the shutdown timeout, once stopping
        self._stopped_at = FOREVER
        self.stall_detector = parts.fetcher.stall_detector

    @property
    def in_pool(self) -> int:
        """See `Dispatcher.in_pool`."""
        return self._dispatcher.in_pool

    @property
    def interrupted(self) -> Sequence[Delivery]:
        """See `Dispatcher.interrupted`."""
        return self._dispatcher.interrupted

    def run(
        self, *, until_idle: bool = False, deadline: float | None = None, drain: bool = True
    ) -> None:
        """Run until stopped or, with ``until_idle``, until no work is due. Without ``drain``, it
        returns once a shutdown has begun, and a further call waits for the running jobs.

        Raises ``TimeoutError`` if the loop is not idle at ``deadline`` (monotonic), and the errors
        of `Fetcher.exchange`.
        """
        while not self._inbox.stop_now:
            if self.step(until_idle=until_idle, deadline=deadline):
                return
            if not drain and self._shutdown_deadline is not None:
                return
            self._wait(deadline)
        self._begin_shutdown()

    def step(self, *, until_idle: bool = False, deadline: float | None = None) -> bool:
        """Run one round without its final wait; return whether it was the last. See `run`."""
        self.stall_detector.at(LoopPhase.WORKING)
        watchers = len(self._inbox.watchers)  # a later one needs another look
        self._collect()
        self._should_poll |= watchers > 0
        if self._inbox.stop and (
            self._shutdown_deadline is None or self._inbox.stop_within is not None
        ):
            self._begin_shutdown()
        self._dispatcher.release_unwanted()
        if self._throttle.is_in_use:
            self._start_rate_limited(may_hold=not until_idle)
        self._exchange_if_needed()
        while watchers:
            self._inbox.watchers.popleft().set()
            watchers -= 1
        if self._batches is not None:
            self._dispatcher.advance_batches(
                self._batches, flush=until_idle and not self._should_poll
            )
        if self._shutdown_deadline is not None:
            self._save_unsent()
        if self._is_finished(until_idle):
            return True
        if deadline is not None and self._monotonic() >= deadline:
            raise TimeoutError(
                f"worker {self._worker} is not idle: {self._dispatcher.in_pool} jobs are running"
            )
        now = self._monotonic()
        if now >= self._maintain_at and now >= self._fetcher.resume_at:
            self._maintain(now)
        if self._pool.inline:
            self.stall_detector.at(LoopPhase.JOB)
        self._parts.turn()
        return False

    def finish(self) -> int:
        """Send the final settlements; return the number of jobs still running."""
        self.stall_detector.at(LoopPhase.WORKING)
        self._collect()
        if self._dispatcher.in_pool:
            self._dispatcher.interrupt(self._pool.abort())
            self._collect()  # jobs that finished just before the abort
        self._dispatcher.release_collected()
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
        return self._dispatcher.in_pool

    # -- one round ---------------------------------------------------------------------------

    def _collect(self) -> None:
        outcomes: Sequence[Outcome] = self._inbox.take()
        if outcomes:
            outcomes = self._dispatcher.finish(outcomes)
            self._record_activity()
            if self._on_outcomes is not None:
                self._on_outcomes(outcomes)
        if self._hook_deliveries:
            self._fetcher.unsent += self._hook_deliveries.settled()
            started = self._hook_deliveries.started()
            if started:
                self._dispatcher.submit(started)
        if self._inbox.has_updates:
            self._collect_updates()
        if self._inbox.take_change():
            self._should_poll = True
            self._record_activity()
        if self._due_at is not None and self._runtime.clock.now() >= self._due_at:
            self._due_at = None
            self._should_poll = True

    def _collect_updates(self) -> None:
        self._inbox.has_updates = False
        withdrawn, released = self._inbox.take_withdrawn(), self._inbox.take_released()
        if withdrawn or released:
            self._dispatcher.record_withdrawn(withdrawn, released)
        if released:
            self._should_poll = True  # the last exchange may have preceded their release
        dropped = self._inbox.take_dropped()
        if dropped:
            self._fetcher.report_dropped(dropped)

    def _record_activity(self) -> None:
        self.activity += 1
        soon = self._monotonic() + self._maintenance.busy_interval
        self._maintain_at = min(self._maintain_at, soon)

    def _maintain(self, now: float) -> None:
        if self._shutdown_deadline is not None:  # in an outage, it would delay the exit
            self._maintain_at = now + self._maintenance.idle_interval
        else:
            self._fetcher.protect_own_jobs()
            self._maintain_at = now + self._maintenance.run(now, self.activity)
            self._should_poll = True

    def _wait(self, deadline: float | None) -> None:
        self.stall_detector.at(LoopPhase.WAITING)
        if self._dispatcher.in_pool and not self._pool.inline and self._wait_for_short_jobs():
            return
        if len(self._inbox) or self._has_unsent_work():
            return
        until, should_watch = [deadline or FOREVER, self._shutdown_deadline or FOREVER], False
        has_room = self._throttle.is_in_use and self._free_capacity()
        self._throttled_until = self._throttle.next_at() if has_room else None
        if self._throttled_until is not None:
            until.append(self._monotonic() + self._throttled_until - self._runtime.clock.now())
        if self._batches is not None:
            until.append(self._batches.due_at)
        if self._pool.unstarted():
            until.append(self._dispatcher.progress_at + self._prefetch.max_wait)
        if self._fetcher.resume_at > self._monotonic():
            until += self._fetcher.resume_at, self._give_up_at()
        else:
            until.append(self._maintain_at)
            look_at = None if self._look_ahead is None else self._look_ahead.due_at
            if look_at is not None and look_at > self._monotonic():
                until.append(look_at)
            if self._shutdown_deadline is None and self._reservation_limit():
                if self._should_poll:
                    return
                if self._due_at is not None:
                    until.append(self._monotonic() + self._due_at - self._runtime.clock.now())
                should_watch = self._should_listen
        seconds = min(max(0.0, min(until) - self._monotonic()), MAX_WAIT)
        if should_watch:
            self._parts.wakeups.watch()
        wait_interruptibly(self._inbox.wait, seconds)

    def _wait_for_short_jobs(self) -> bool:
        """Wait briefly for outcomes that are about to arrive. Returns whether the loop was woken.

        The store is not watched meanwhile: its listener would compete with the jobs for the GIL,
        and the exchange that settles them finds any new job.
        """
        prefetch, in_pool = self._prefetch, self._dispatcher.in_pool
        if in_pool == 1:
            is_needed = self._should_poll or self._has_unsent_work()
            return prefetch.expects_quick_outcome and not is_needed and self._inbox.wait(BATCH_WAIT)
        batch_size, seconds = prefetch.batch(in_pool, self._dispatcher.long_job_count())
        return batch_size > 1 and self._inbox.wait(seconds, batch_size)

    def _has_unsent_work(self) -> bool:
        """Whether the next round has something for the store, which is available."""
        is_pending = self._fetcher.unsent or self._throttle.has_arrivals
        return bool(is_pending) and self._fetcher.resume_at <= self._monotonic()

    def _is_finished(self, until_idle: bool) -> bool:
        is_busy = self._dispatcher.in_pool or self._hook_deliveries or self._throttle.has_arrivals
        is_busy = is_busy or (self._batches is not None and self._batches.has_jobs)
        if is_busy or self._fetcher.unsent or len(self._inbox):
            if self._shutdown_deadline is None:
                return False
            return self._monotonic() >= min(self._shutdown_deadline, self._give_up_at())
        if self._shutdown_deadline is not None:
            return True
        if not until_idle or self._should_poll or self._fetcher.resume_at:
            return False
        return self._maintenance.has_run  # maintenance may make more jobs ready

    # -- reserving ---------------------------------------------------------------------------

    def _exchange_if_needed(self) -> None:
        """Call the store if there are settlements to send, or room for jobs that it may have."""
        if self._fetcher.resume_at and self._monotonic() < self._fetcher.resume_at:
            return
        unsent = self._fetcher.unsent
        if not unsent and (not self._should_poll or self._dispatcher.is_stopping):
            return
        limit = None if self._dispatcher.is_stopping else self._reservation_limit()
        if unsent or limit:
            self._exchange(limit)

    def _send(self) -> None:
        if self._fetcher.is_store_available:
            self._exchange(None)

    def _reservation_limit(self) -> int:
        free = self._free_capacity()
        if self._look_ahead is None:
            return free
        return self._look_ahead.limit(free, self._prefetch.spare(self._dispatcher.in_pool))

    def _free_capacity(self) -> int:
        """How many more deliveries the worker should hold."""
        stuck = self._dispatcher.long_job_count()
        held_bytes = self._fetcher.held_bytes if self._dispatcher.in_pool else 0
        wanted = max(0, self._prefetch.target(stuck, held_bytes) - self._dispatcher.in_pool)
        if self._has_reclaimed:
            wanted = min(wanted, self._dispatcher.free_slots)
        if self._at_most_once is not None:
            wanted = self._at_most_once.limit(wanted, self._dispatcher.free_slots)
        if self._throttle.is_in_use and self._is_release_pending():
            return 0
        if self._batches is not None:
            wanted = self._batches.limit(wanted, self._pool.slots)
        return self._hook_deliveries.room(wanted) if self._hook_deliveries else wanted

    def _start_rate_limited(self, *, may_hold: bool) -> None:
        """Start the rate-limited jobs whose turn has come, and defer those that wait long."""
        if not self._dispatcher.is_stopping:
            started = self._throttle.take(self._free_capacity())
            if started := started and list(self._filter_by_hooks(started)):
                self._dispatcher.submit(started)
            elif (
                self._throttled_until is not None
                and self._runtime.clock.now() >= self._throttled_until
            ):
                self._should_poll = True  # the next rate-limited job is still in the store
        may_hold = may_hold and not self._dispatcher.is_stopping
        self._dispatcher.defer_surplus(
            self._prefetch.spare(self._dispatcher.in_pool) if may_hold else 0
        )

    def _exchange(self, limit: int | None) -> None:
        if not limit and not self._pool.unstarted():
            limit = None  # no free slot, and no unstarted job to swap for a more urgent one
        if not self._fetcher.is_store_available and not self._dispatcher.is_stopping:
            with suppress(TransportError):  # before this exchange reclaims ended leases
                self.journal.replay()
        if self._reconnection.is_pending and limit is not None:
            self._reconnection.announce()
        self._parts.wakeups.prepare()
        self._should_poll = False
        wanted = limit + self._throttle.extra if limit else limit
        requested_at = self._runtime.clock.now() if self._throttle.is_in_use else 0.0
        self._fetcher.rates = self._throttle.rates
        started_at = self._monotonic()
        free_slots = self._free_slots(wanted or 0)
        response = self._fetcher.exchange(wanted, self._idle_slots(limit or 0), free_slots)
        if response is not None and limit and not self._pool.inline:
            seconds = self._monotonic() - started_at
            self._prefetch.observe_call(seconds, limit, len(response.deliveries))
        if response is None:
            self._reconnection.is_pending = True
        elif self._throttle.is_in_use:
            self._throttle.confirm_deferrals()
        if response is None or limit is None:
            self._should_poll = True
        else:
            self._should_poll = len(response.deliveries) >= (wanted or 0)
            if self._at_most_once is not None:
                self._at_most_once.record_reservation(response, wanted or 0, free_slots)
            self._receive(response, limit, requested_at)
            self._should_poll |= self._fetcher.has_added_jobs

    def _free_slots(self, limit: int) -> int | None:
        """See `Reservation.free_slots`."""
        if self._at_most_once is None:
            return None
        return self._at_most_once.free_slots(limit, self._dispatcher.free_slots)

    def _idle_slots(self, limit: int) -> int:
        """See `Reservation.idle_slots`. Rate limits apply to each worker, so those take turns."""
        idle = min(limit, self._pool.slots - self._dispatcher.in_pool)
        if idle < 2 or self._throttle.is_in_use or not self._prefetch.has_short_jobs:
            return 0
        return 0 if self._dispatcher.long_job_count() else idle

    def _receive(self, response: Exchange, limit: int, requested_at: float) -> None:
        deliveries = response.deliveries
        if limit:
            self._has_reclaimed = has_reclaimed(deliveries)
        if self._look_ahead is not None:
            self._look_ahead.record_reservation(limit)
        if self._throttle.is_in_use:
            deliveries = self._apply_rate_limits(deliveries, limit, requested_at)
        self._due_at, self._should_listen = response.next_due_at, not response.is_throttled
        if self._due_at is not None:
            self._due_at = max(self._due_at, self._runtime.clock.now() + OVERDUE_WAIT)
        if deliveries:
            deliveries = self._filter_by_hooks(deliveries)
        # A stop was requested during the exchange, or by a hook.
        if deliveries and self._inbox.stop:
            self._dispatcher.release_unsubmitted(list(deliveries), STOPPING)
        elif deliveries:
            self._dispatcher.submit(deliveries)
        waiting = response.waiting_priority
        if (
            waiting is not None
            and self._dispatcher.lowest_priority < waiting
            and self._pool.unstarted()
            and self._fetcher.aging is None  # only the store knows the levels of aged jobs
        ):
            self._dispatcher.release_below(waiting)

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
        self._dispatcher.report_released(surplus, BEHIND_LONG_JOBS)
        self._should_poll = self._should_poll or bool(surplus)
        return passed

    def _is_release_pending(self) -> bool:
        """Whether the watchdog has withdrawn jobs but not reported them. Later jobs must wait."""
        return self._pool.inline and self._dispatcher.in_pool > self._pool.unstarted()

    def _filter_by_hooks(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """The deliveries that no hook refuses or takes."""
        if self._on_deliveries:
            refused = self._on_deliveries(deliveries)
            if refused:
                deliveries = self._revoke_refused(refused, deliveries)
        return self._hook_deliveries.offer(deliveries) if deliveries else deliveries

    def _revoke_refused(
        self, refused: Collection[Delivery], deliveries: Sequence[Delivery]
    ) -> list[Delivery]:
        """Revoke ``refused`` in an immediate exchange, and return the other deliveries."""
        self._fetcher.unsent += map(self._fetcher.revoke_unstarted, refused)
        self._throttle.refund_budget(refused)
        self._should_poll = True
        refused_ids = {id(delivery) for delivery in refused}
        return [delivery for delivery in deliveries if id(delivery) not in refused_ids]

    # -- shutdown ----------------------------------------------------------------------------

    def _begin_shutdown(self) -> None:
        """Stop reserving, and release all unstarted deliveries."""
        if self._shutdown_deadline is None and self._on_leaving:
            self._on_leaving()
        self._parts.wakeups.interrupt()
        self._stopped_at = min(self._stopped_at, self._monotonic())
        within, self._inbox.stop_within = self._inbox.stop_within, None
        if self._shutdown_deadline is None or within is not None:
            timeout = self._shutdown_timeout if within is None else within
            deadline = self._monotonic() + timeout - min(CLEANUP_TIME, timeout / 10)
            self._shutdown_deadline = min(deadline, self._shutdown_deadline or FOREVER)
        self._dispatcher.stop()

    def _save_unsent(self) -> None:
        """Journal unsent settlements at the first failure, as SIGKILL may follow in seconds."""
        self.journal.save(() if self._fetcher.is_store_available else self._fetcher.unsent)

    def _give_up_at(self) -> float:
        """When a stopping worker stops waiting for an unavailable store."""
        if (
            self._fetcher.is_store_available
            or self._dispatcher.in_pool
            or self._hook_deliveries
            or len(self._inbox)
        ):
            return FOREVER
        return max(self._stopped_at, self._dispatcher.progress_at) + OUTAGE_GRACE
