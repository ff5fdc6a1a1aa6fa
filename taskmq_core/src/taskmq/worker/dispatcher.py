"""Give deliveries to the pool or to a hook, and release those that should not start."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from taskmq.client.runtime import Runtime
from taskmq.errors import MalformedEnvelope, UnsupportedVersion
from taskmq.events import JobDeferred, JobReleased
from taskmq.execution.executor import Outcome
from taskmq.execution.interruption import interrupted_settlement
from taskmq.jobs.envelope import load
from taskmq.pools.base import AnnouncesShutdown, LimitsThreads
from taskmq.transport import MAX_YIELDS, Defer, Delivery, Release, Settlement

from .flow.look_ahead import LookAhead
from .flow.suspects import Suspects
from .inbox import Inbox
from .leases.withdrawal import Recall
from .parts import Parts

if TYPE_CHECKING:
    from .flow.batches import BatchCollector

__all__ = ["BEHIND_LONG_JOBS", "STOPPING", "Dispatcher", "HookDeliveries", "Take", "has_reclaimed"]

BEHIND_LONG_JOBS = "queued behind long-running jobs"
SHUTDOWN_TIMED_OUT = "the shutdown timeout expired"
STOPPING = "the worker is stopping"
HIGHER_PRIORITY_WAITING = "a job with a higher priority is waiting"
NO_FREE_SLOT = "no slot is free for jobs that have lost a worker before"
AT_MOST_ONCE = "no slot is free for an at-most-once job"
Take = Callable[[Sequence[Delivery]], Collection[Delivery]]
"""Offers deliveries to the hooks and returns those taken (`taskmq.hooks.WorkerHook.take`)."""
_reclaims = attrgetter("reclaims")


def has_reclaimed(deliveries: Sequence[Delivery]) -> bool:
    """Whether any of these jobs has lost a worker, and so may crash this one."""
    return any(map(_reclaims, deliveries))


class HookDeliveries:
    """The deliveries that hooks have taken instead of the pool: at most ``limit``, if the loop
    respects `room`. Only the loop's thread may use it; hooks reach it through the inbox.
    """

    def __init__(self, inbox: Inbox, take: Take | None = None, limit: int = 0) -> None:
        self._inbox = inbox
        self._take = take
        self._limit = limit
        self._held: dict[int, Delivery] = {}  # keyed by identity, as in `LeaseKeeper`

    def __len__(self) -> int:
        return len(self._held)

    def room(self, wanted: int) -> int:
        """How many of ``wanted`` deliveries may be reserved."""
        return max(0, min(wanted, self._limit - len(self._held))) if self._held else wanted

    def offer(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """Offer deliveries to the hooks; return those that no hook takes."""
        taken = self._take(deliveries) if self._take else ()
        if not taken:
            return deliveries
        taken_by_id = {id(delivery): delivery for delivery in taken}
        self._held.update(taken_by_id)
        return [delivery for delivery in deliveries if id(delivery) not in taken_by_id]

    def settled(self) -> list[Settlement]:
        """Remove and return the hooks' settlements, except those whose lease was lost."""
        return [each for each in self._inbox.take_settled() if self.drop(each.delivery)]

    def started(self) -> list[Delivery]:
        """Remove and return the deliveries that a hook handed back to run."""
        return [each for each in self._inbox.take_started() if self.drop(each)]

    def drop(self, delivery: Delivery) -> bool:
        """Remove a delivery; return whether it was held."""
        return self._held.pop(id(delivery), None) is not None

    def drop_all(self) -> list[Delivery]:
        """Remove and return all held deliveries."""
        held, self._held = list(self._held.values()), {}
        return held


class Dispatcher:
    """The loop's side of the pool. It adds its settlements to `Fetcher.unsent`, and calls ``send``
    if the store must have them before another job starts."""

    def __init__(
        self,
        runtime: Runtime,
        parts: Parts,
        hook_deliveries: HookDeliveries,
        worker: str,
        send: Callable[[], None],
    ) -> None:
        self._runtime = runtime
        self._worker = worker
        self._pool = parts.pool
        self._inbox = parts.inbox
        self._prefetch = parts.prefetch
        self._fetcher = parts.fetcher
        self._throttle = parts.throttle
        self._batches = parts.batches
        self._at_most_once = parts.at_most_once
        self._running = parts.running
        self._monotonic = parts.timing.monotonic
        self._hook_deliveries = hook_deliveries
        self._send = send
        self._suspects = Suspects(self._monotonic)
        threads = parts.pool.thread_budget if isinstance(parts.pool, LimitsThreads) else None
        self.look_ahead = None if threads is None else LookAhead(threads, self._monotonic)

        self.in_pool = 0
        """The number of deliveries submitted to the pool and not finished. A batch is one."""
        self.progress_at = 0.0
        """When the pool was last seen to start or finish a job."""
        self.is_stopping = False
        self.interrupted: Sequence[Delivery] = ()
        """The running deliveries that were aborted and released at shutdown."""
        self.lowest_priority = 0
        """The priority of the least urgent delivery that may be unstarted."""
        self._stalled = False  # no job has finished recently, so all running jobs count as long

    @property
    def free_slots(self) -> int:
        """How many more deliveries would start at once."""
        return max(0, self._pool.slots - self.in_pool)

    def finish(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        """Record outcomes from the pool. Returns them with each batch replaced by its jobs."""
        self.in_pool -= len(outcomes)
        self.progress_at, self._stalled = self._monotonic(), False
        self._prefetch.observe(len(outcomes), sum([outcome.runtime for outcome in outcomes]))
        if self._batches is not None:
            outcomes = self._batches.finish(outcomes)
        self._fetcher.unsent += [outcome.settlement for outcome in outcomes]
        return outcomes

    def stop(self) -> None:
        """Release all unstarted deliveries. Running jobs continue."""
        self.is_stopping = True
        if isinstance(self._pool, AnnouncesShutdown):
            self._pool.announce_shutdown()
        self.release(self._pool.withdraw(), STOPPING)
        self.release_collected()
        self.defer_surplus(0)

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        """Give deliveries to the pool, or add them to their batches."""
        if self._batches is not None:
            deliveries = self._batches.add(deliveries)
        if deliveries:
            self._submit_to_pool(deliveries)

    def _return_waiting(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """Return to the store the deliveries that must not wait here, and then give the others.

        A store cannot tell which of a dead worker's jobs had started, so a crash counts against all
        of them. If they waited here again, they would reach ``max_deliveries`` with the culprit.
        """
        unsent = len(self._fetcher.unsent)
        if self.look_ahead is not None:
            deliveries, surplus = self.look_ahead.threads.split(deliveries)
            if surplus:
                self.look_ahead.record_returned(len(surplus))
                self._give_back(surplus)  # without events: it happens to the same jobs repeatedly
        free = self.free_slots
        if self._at_most_once is not None and len(deliveries) > free:
            count = self._at_most_once.count_to_keep(deliveries, free)
            self.release_unsubmitted(list(deliveries[count:]), AT_MOST_ONCE)
            deliveries = deliveries[:count]
        if has_reclaimed(deliveries):
            waiting = deliveries[free:]
            deliveries = [*deliveries[:free], *(d for d in waiting if d.yields >= MAX_YIELDS)]
            self.release_unsubmitted([d for d in waiting if d.yields < MAX_YIELDS], NO_FREE_SLOT)
            self.defer_surplus(0)
            if not self._pool.has_children:
                deliveries, later = self._suspects.split(deliveries)
                self._throttle.refund([each.delivery for each in later])
                self._fetcher.unsent += later
        if len(self._fetcher.unsent) > unsent:
            self._send()
        return deliveries

    def _submit_to_pool(self, deliveries: Sequence[Delivery]) -> None:
        if not (deliveries := self._return_waiting(deliveries)):
            return
        self.in_pool += len(deliveries)
        self.progress_at = self._monotonic()
        last = deliveries[-1].priority
        if not self._pool.unstarted():
            self.lowest_priority = last
        elif deliveries[0].priority > self.lowest_priority and self._fetcher.aging is None:
            # Reorder the waiting deliveries, so that a free slot takes the highest priority.
            waiting = [*self._pool.withdraw(), *deliveries]
            deliveries = sorted(waiting, key=lambda delivery: -delivery.priority)
            self.lowest_priority = deliveries[-1].priority
        else:
            self.lowest_priority = min(self.lowest_priority, last)
        self._pool.submit(deliveries)

    def advance_batches(self, batches: BatchCollector, *, flush: bool) -> None:
        """Start the batches that are due (all with ``flush``), and the jobs of failed batches."""
        if self.is_stopping:
            self.release_collected()
            return
        free = self.free_slots
        if self.look_ahead is not None and (alone := batches.next_alone) is not None:
            threads = self.look_ahead.threads  # in the store, it would join a batch again
            free = min(free, threads.free) if threads.needs_thread(alone) else free
        ready = batches.take_due(free)
        # A job in the solo pool blocks this thread, so no batch may wait for it to end.
        is_blocking = self._pool.inline and (self.in_pool or ready)
        if is_blocking or flush:
            ready += batches.close_all()
        if ready:
            self._submit_to_pool(ready)

    def long_job_count(self) -> int:
        """The number of slots that are running a long job."""
        if not self.in_pool:
            return 0
        if self._stalled:
            return min(self._pool.slots, self.in_pool - self._pool.unstarted())
        before = self._runtime.clock.now() - self._prefetch.long
        # Copying the values is atomic, so other threads may change the mapping meanwhile.
        contexts = list(self._running.values())
        if self._batches is not None:
            sharing = self._batches.sharing_a_slot()
            contexts = [context for context in contexts if id(context.delivery) not in sharing]
        return sum([context.started_at < before for context in contexts])

    # -- releasing ---------------------------------------------------------------------------

    def release_unwanted(self) -> None:
        """Release the unstarted deliveries that are recalled, or that wait behind long jobs."""
        recalled = self._inbox.take_recalled()
        if recalled:
            self._handle_recalls(recalled)
        unstarted = self._pool.unstarted()
        if not unstarted or self.is_stopping:
            return
        stalled = self._monotonic() - self.progress_at >= self._prefetch.max_wait
        self._stalled = self._stalled or stalled
        surplus = self._prefetch.surplus(self.in_pool, unstarted, self.long_job_count())
        if surplus:
            held = self._pool.withdraw()
            kept = max(0, len(held) - surplus)
            self._keep_or_release(held[:kept], held[kept:], BEHIND_LONG_JOBS)
        if stalled:
            self.progress_at = self._monotonic()  # do not recheck the kept deliveries immediately

    def release_below(self, priority: int) -> None:
        held = self._pool.withdraw()
        urgent = [delivery for delivery in held if delivery.priority >= priority]
        others = [delivery for delivery in held if delivery.priority < priority]
        self._keep_or_release(urgent, others, HIGHER_PRIORITY_WAITING)

    def _keep_or_release(self, keep: list[Delivery], others: list[Delivery], reason: str) -> None:
        """Resubmit ``keep`` and release ``others``, except those that reached `MAX_YIELDS`."""
        kept = keep + [delivery for delivery in others if delivery.yields >= MAX_YIELDS]
        self.release([delivery for delivery in others if delivery.yields < MAX_YIELDS], reason)
        if kept:
            self.lowest_priority = kept[-1].priority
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
            self.release([each for each in unstarted if reasons[id(each)] is reason], reason.value)
        revoked = [each for each in unstarted if reasons[id(each)] is Recall.REVOKED]
        self.in_pool -= len(revoked)
        self._fetcher.unsent += map(self._fetcher.revoke_unstarted, revoked)
        for each in self._throttle.withdraw([delivery for delivery, _ in recalled]):
            is_revoked = reasons[id(each)] is Recall.REVOKED
            settlement = self._fetcher.revoke_unstarted(each) if is_revoked else Release(each)
            self._fetcher.unsent.append(settlement)

    def release(self, deliveries: list[Delivery], reason: str) -> None:
        """Return deliveries that were withdrawn from the pool to their queues."""
        self.in_pool -= len(deliveries)
        self.release_unsubmitted(deliveries, reason)

    def release_unsubmitted(self, deliveries: list[Delivery], reason: str) -> None:
        """Return deliveries that `in_pool` does not count to their queues."""
        self.report_released(self._give_back(deliveries), reason)

    def _give_back(self, deliveries: list[Delivery]) -> list[Delivery]:
        deliveries = self._jobs_of(deliveries)
        self._throttle.refund(deliveries)
        self._fetcher.unsent += map(Release, deliveries)
        return deliveries

    def release_collected(self) -> None:
        """Release the jobs of batches that have not started."""
        if self._batches is not None:
            self.release_unsubmitted(self._batches.withdraw(), STOPPING)

    def defer_surplus(self, max_held: int) -> None:
        """Return rate-limited deliveries to the store, except at most ``max_held``."""
        deferred = self._throttle.defer_surplus(max_held)
        self._fetcher.unsent += [Defer(delivery, seconds) for delivery, seconds in deferred]
        if deferred and self._runtime.emitter.active:
            self._runtime.emitter.emit(*(self._deferred_event(each) for each, _ in deferred))

    def interrupt(self, deliveries: list[Delivery]) -> None:
        """Return the jobs that the pool has aborted to their queues."""
        self.in_pool -= len(deliveries)
        self.interrupted = deliveries = self._jobs_of(deliveries)
        self._fetcher.unsent += map(interrupted_settlement, deliveries)
        self.report_released(deliveries, SHUTDOWN_TIMED_OUT)

    def record_withdrawn(self, withdrawn: list[Release], released: list[Release]) -> None:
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
        self.report_released(deliveries, BEHIND_LONG_JOBS)

    def _jobs_of(self, deliveries: list[Delivery]) -> list[Delivery]:
        """The jobs of deliveries that have left the pool, which may be batches."""
        return deliveries if self._batches is None else self._batches.dissolve(deliveries)

    # -- events ------------------------------------------------------------------------------

    def report_released(self, deliveries: list[Delivery], reason: str) -> None:
        if deliveries and self._runtime.emitter.active:
            self._runtime.emitter.emit(*(self._released_event(each, reason) for each in deliveries))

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
            "at": self._runtime.clock.now(),
            "job_id": delivery.job_id,
            "task": task,
            "queue": delivery.queue,
            "trace": trace,
            "worker": self._worker,
        }
