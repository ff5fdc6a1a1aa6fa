"""Decide when to call the store and how many jobs to reserve, and admit the new deliveries.

A delivery passes the rate limits and the hooks before it reaches the `Dispatcher`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from taskmq.app import App
from taskmq.client.optional_stores import make_cipher
from taskmq.errors import TransportError
from taskmq.transport import Delivery, Exchange, Release

from .dispatcher import BEHIND_LONG_JOBS, STOPPING, Dispatcher
from .flow.hook_deliveries import HookDeliveries
from .parts import Parts
from .store.outcome_journal import OutcomeJournal
from .store.reconnection import Reconnection

__all__ = ["Intake"]

OVERDUE_WAIT = 0.01
"""Seconds to wait if the store's next due time has already passed."""


class Intake:
    """The loop's side of the store. ``on_deliveries`` returns the deliveries that hooks refuse."""

    def __init__(
        self,
        app: App,
        parts: Parts,
        dispatcher: Dispatcher,
        hook_deliveries: HookDeliveries,
        on_deliveries: Callable[[Sequence[Delivery]], Collection[Delivery]] | None,
    ) -> None:
        self._app = app
        self._pool = parts.pool
        self._inbox = parts.inbox
        self._prefetch = parts.prefetch
        self._fetcher = parts.fetcher
        self._wakeups = parts.wakeups
        self._throttle = parts.throttle
        self._batches = parts.batches
        self._monotonic = parts.timing.monotonic
        self._dispatcher = dispatcher
        self._hook_deliveries = hook_deliveries
        self._on_deliveries = on_deliveries

        self.journal = OutcomeJournal(app.transport, make_cipher(app.config))
        self.reconnection = Reconnection(app.transport, parts.lease_grace)
        self.should_poll = True
        """Whether the store may have jobs that this worker has not seen."""
        self.due_at: float | None = None
        """When the store's next job is due, by the app's clock."""
        self.throttled_until: float | None = None
        """When the next rate-limited job is due, by the app's clock."""
        self.should_listen = True
        """False while the store keeps ready jobs from this worker; see `Exchange.is_throttled`."""

    def exchange_if_needed(self) -> None:
        """Call the store if there are settlements to send, or room for jobs that it may have."""
        if self._fetcher.resume_at and self._monotonic() < self._fetcher.resume_at:
            return
        unsent = self._fetcher.unsent
        if not unsent and (not self.should_poll or self._dispatcher.is_stopping):
            return
        limit = None if self._dispatcher.is_stopping else self.free_capacity()
        if unsent or limit:
            self._exchange(limit)

    def free_capacity(self) -> int:
        """How many more deliveries the worker should hold."""
        stuck = self._dispatcher.long_job_count()
        held_bytes = self._fetcher.held_bytes if self._dispatcher.in_pool else 0
        wanted = max(0, self._prefetch.target(stuck, held_bytes) - self._dispatcher.in_pool)
        if self._throttle and self._is_release_pending():
            return 0
        if self._batches is not None:
            wanted = self._batches.limit(wanted, self._pool.slots)
        return self._hook_deliveries.room(wanted) if self._hook_deliveries else wanted

    def advance_lines(self, *, may_hold: bool) -> None:
        """Start the rate-limited jobs whose turn has come, and defer those that wait long."""
        if not self._dispatcher.is_stopping:
            started = self._throttle.take(self.free_capacity())
            if started := started and list(self._filter_by_hooks(started)):
                self._dispatcher.submit(started)
            elif self.throttled_until is not None and self._app.clock.now() >= self.throttled_until:
                self.should_poll = True  # the first job of a line has not returned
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
        if self.reconnection.is_pending and limit is not None:
            self.reconnection.announce()
        self._wakeups.prepare()
        self.should_poll = False
        wanted = limit + self._throttle.extra if limit else limit
        requested_at = self._app.clock.now() if self._throttle else 0.0
        self._fetcher.rates = self._throttle.rates
        response = self._fetcher.exchange(wanted)
        if response is None:
            self.reconnection.is_pending = True
        elif self._throttle:
            self._throttle.confirm_deferrals()
        if response is None or limit is None:
            self.should_poll = True
        else:
            self.should_poll = len(response.deliveries) >= (wanted or 0)
            self._receive(response, limit, requested_at)
            self.should_poll |= self._fetcher.has_added_jobs

    def _receive(self, response: Exchange, limit: int, requested_at: float) -> None:
        deliveries = response.deliveries
        if self._throttle:
            deliveries = self._apply_rate_limits(deliveries, limit, requested_at)
        self.due_at, self.should_listen = response.next_due_at, not response.is_throttled
        if self.due_at is not None:
            self.due_at = max(self.due_at, self._app.clock.now() + OVERDUE_WAIT)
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
        ):
            self._dispatcher.release_below(waiting)

    def _apply_rate_limits(
        self, deliveries: Sequence[Delivery], limit: int, requested_at: float
    ) -> Sequence[Delivery]:
        """Return the deliveries that may start. Rate-limited deliveries wait in their lines, and
        surplus ones are released.
        """
        passed, surplus = self._throttle.admit(
            deliveries, limit, requested_at, is_drained=not self.should_poll
        )
        self._fetcher.unsent += map(Release, surplus)  # reserved beyond the free capacity
        self._dispatcher.report_released(surplus, BEHIND_LONG_JOBS)
        self.should_poll = self.should_poll or bool(surplus)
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
        self.should_poll = True
        refused_ids = {id(delivery) for delivery in refused}
        return [delivery for delivery in deliveries if id(delivery) not in refused_ids]
