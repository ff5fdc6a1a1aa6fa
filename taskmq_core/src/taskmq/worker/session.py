"""Build, start and stop the components of one run of a worker."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from taskmq.base.clock import SystemClock
from taskmq.base.deadlines import within
from taskmq.base.idle_calls import IdleGate
from taskmq.base.stall_detection import STORE_TIMEOUT, STUCK_AFTER
from taskmq.client.capability_checks import check_priority_aging
from taskmq.client.runtime import Runtime
from taskmq.config import Config
from taskmq.errors import ConfigError, MessageError, TransportUnavailable
from taskmq.execution.executor import Outcome
from taskmq.execution.interruption import interrupted_settlement
from taskmq.hooks import WorkerHook, call_hooks, call_start_hooks
from taskmq.jobs.deliveries import BatchDelivery
from taskmq.jobs.envelope import load
from taskmq.jobs.limits import Rate, concurrency_gate
from taskmq.pools import Pool, RunningJob, Setting, make_pool
from taskmq.pools.base import CanBlock, SharesLeases
from taskmq.pools.forking import reset_signals_in_forks
from taskmq.pools.mixed import MixedPool
from taskmq.records import Dropped, WorkerRecord
from taskmq.transport import Delivery, Release, Settled, Settlement, keeps_jobs, lease_grace

from .dispatcher import HookDeliveries, Take
from .flow.at_most_once import AtMostOnce
from .flow.autoscale import INTERVAL, Autoscale
from .flow.batches import BatchCollector
from .flow.pauses import Pauses
from .flow.prefetch import Prefetch
from .flow.rate_limits import Throttle
from .inbox import Inbox, WakeupWatcher
from .job_runner import JobRunner
from .leases.lease_helper import LeaseHelper
from .leases.lease_renewal import RENEW_EVERY, LeaseKeeper
from .leases.local_workers import LocalWorkers
from .leases.solo_watchdog import Watchdog
from .leases.withdrawal import Recall
from .loop import Loop
from .monitoring.commands import command_reader
from .monitoring.health import Health
from .monitoring.heartbeat import Heartbeat, describe_worker
from .monitoring.history import HistoryRecorder
from .monitoring.overruns import OverrunWatch
from .monitoring.waits import WaitReport
from .parts import Parts
from .periodic import PeriodicRunner
from .store.backoff import Backoff
from .store.fetcher import Fetcher
from .timing import REAL, Timing

if TYPE_CHECKING:
    from taskmq.client.outbox import Relays


__all__ = ["Session"]

T = TypeVar("T")

logger = logging.getLogger("taskmq.worker")

JOIN_TIMEOUT = 5.0
"""Seconds to wait for idle slots, and for each background thread, to stop."""
CHECK_INTERVAL = 0.5
"""Seconds between checks for revoked jobs among those held longer than this, for paused queues with
waiting deliveries, and for exited workers on this host.
"""
SPOOL_INTERVAL = 2.0
"""Seconds between checks for jobs that another process on this host left in the spool."""
ABANDON_TIMEOUT = 0.05
"""Replaces `JOIN_TIMEOUT` when some slots are known to be still running a job."""


class Session:
    """The components that exist only while a worker runs."""

    def __init__(
        self,
        runtime: Runtime,
        config: Config,
        *,
        name: str,
        queues: Sequence[str],
        inbox: Inbox,
        on_deliveries: Callable[[Sequence[Delivery]], Collection[Delivery]] | None,
        on_job_start: Callable[[str], None] | None = None,
        on_settled: Callable[[Sequence[Settlement]], None] | None = None,
        on_dropped: Callable[[Sequence[Dropped]], None] | None = None,
        on_leaving: Callable[[], None] | None = None,
        on_outcomes: Callable[[Sequence[Outcome]], None] | None = None,
        on_leases_lost: Callable[[Sequence[Delivery]], None] | None = None,
        take: Take | None = None,
        most_taken: int = 0,
        hooks: Sequence[WorkerHook] = (),
        stuck_after: float = STUCK_AFTER,
        timing: Timing = REAL,
        pools: Callable[[str, int, Setting], Pool] = make_pool,
    ) -> None:
        """Raises `ConfigError` and `TransportError`, before anything has been started."""
        self._runtime, self._config, self._inbox = runtime, config, inbox
        self._stuck_after, self._hooks = stuck_after, hooks
        self._runner = JobRunner(
            runtime,
            config,
            name=name,
            queues=tuple(queues),
            inbox=inbox,
            hooks=hooks,
            extend=self._extend,
            on_job_start=on_job_start,
            pools=pools,
        )
        runtime.check_needs()
        self._transport = runtime.transport
        self._check_aging()
        self._start_retries: int | None = 0
        self.pool = self._runner.pool
        self.still_leased: list[Delivery] = []
        """The jobs that `hand_over` has not released, because their threads hold a key."""
        self._lease_helper = LeaseHelper(self._transport, config.lease)
        self.keeper = self._lease_keeper()
        self._runner.executor.lease_left = self.keeper.time_left
        self._history = _history_of(runtime, config)
        if self._history is not None:
            on_outcomes = _both(self._history.on_outcomes, on_outcomes)
            on_dropped = _both(self._history.on_dropped, on_dropped)
        self.fetcher = Fetcher(
            runtime,
            worker=name,
            queues=self._weights(queues),
            lease=config.lease,
            aging=config.priority_aging,
            keeper=self.keeper,
            timing=timing,
            on_settled=on_settled,
            on_dropped=on_dropped,
            on_leases_lost=on_leases_lost,
        )
        prefetch = Prefetch(self.pool.slots, config.prefetch, has_children=self.pool.has_children)
        self.watchdog = Watchdog(
            self.pool, self._transport, self.keeper, inbox, long_job=prefetch.max_wait
        )
        record = describe_worker(
            runtime, config, name=name, queues=tuple(queues), slots=self.pool.slots
        )
        self._parts = self._loop_parts(record, prefetch, timing)
        self.loop = Loop(
            runtime,
            self._parts,
            worker=name,
            shutdown_timeout=config.shutdown_timeout,
            on_deliveries=on_deliveries,
            on_leaving=partial(self._leave, on_leaving),
            on_outcomes=on_outcomes,
            hook_deliveries=HookDeliveries(inbox, take, most_taken),
            idle_interval=config.idle_interval,
        )
        self.heartbeat, self._local_workers = self._registration(record)
        self._periodic = self._periodic_checks()
        self._relay = _relay_of(runtime)

    # -- building ----------------------------------------------------------------------------

    def _check_aging(self) -> None:
        if self._config.priority_aging is not None:
            check_priority_aging(self._runtime.store_name, self._transport.capabilities)

    def _lease_keeper(self) -> LeaseKeeper:
        pool = self.pool
        return LeaseKeeper(
            self._transport,
            lease=self._config.lease,
            clock=self._runtime.clock,
            running=self._runner.running,
            recall=self._inbox.recall,
            terminate=self.pool.terminate if self._runner.terminates_jobs else None,
            helper=None if self.pool.has_children else self._lease_helper,
            on_renewed=pool.share_leases if isinstance(pool, SharesLeases) else lambda: None,
        )

    def _loop_parts(self, record: WorkerRecord, prefetch: Prefetch, timing: Timing) -> Parts:
        store, inbox, config = self._transport, self._inbox, self._config
        once = self._runtime.front_end.at_most_once_tasks
        return Parts(
            pool=self.pool,
            inbox=inbox,
            prefetch=prefetch,
            fetcher=self.fetcher,
            wakeups=WakeupWatcher(store, record.queues, inbox.signal_change, config.idle_poll),
            running=self._runner.running,
            throttle=Throttle(
                self._runtime.tasks, config.queues, self._runtime.clock, config.priority_aging
            ),
            turn=self.watchdog.turn if self.pool.inline else self.pool.turn,
            timing=timing,
            batches=self._batch_collector(timing) if self._runner.has_batches else None,
            at_most_once=AtMostOnce(self._runtime.tasks, once)
            if once or config.prefetch is None
            else None,
            lease_grace=record.meta.get(lease_grace.META_KEY) if keeps_jobs(store) else None,
        )

    def _batch_collector(self, timing: Timing) -> BatchCollector:
        return BatchCollector(
            self._runtime.tasks,
            reads_headers=self._runtime.middleware.reads_headers,
            scope_headers=self._runtime.middleware.scope_headers,
            prefetch=self._config.prefetch,
            held=lambda: len(self.keeper) - len(self.fetcher.unsent),
            unless_recalled=self._outcome_if_recalled,
            monotonic=timing.monotonic,
            now=self._runtime.clock.now,
        )

    def _registration(self, record: WorkerRecord) -> tuple[Heartbeat, LocalWorkers]:
        """This worker's entry in the registry, and its watch on the other workers of this host."""
        can_resize = self._runner.controls_slots and self._config.autoscale is None
        commands = command_reader(self._runtime, self._inbox, self.resize if can_resize else None)
        heartbeat = Heartbeat(
            self._runtime,
            record,
            self._load,
            self._idle_gate(),
            self.running,
            commands,
            self._stall,
            WaitReport(self.keeper, self._parts.throttle, self._config.queues),
        )
        return heartbeat, LocalWorkers(
            self._transport,
            heartbeat,
            self._inbox.signal_change,
            self._inbox.drop,
            self._idle_gate(),
            self.loop.journal.replay,
        )

    def _idle_gate(self) -> IdleGate | None:
        interval = self._config.idle_interval
        if interval is None:
            return None
        return IdleGate(interval, self._activity)

    def _periodic_checks(self) -> PeriodicRunner:
        runtime, config, runner = self._runtime, self._config, self._runner
        periodic = PeriodicRunner()
        periodic.every(config.lease * RENEW_EVERY, self.keeper.renew)
        periodic.every(config.lease * RENEW_EVERY, self._lease_helper.beat)
        periodic.every(CHECK_INTERVAL, self.keeper.check)
        if isinstance(self.pool, CanBlock):
            periodic.every(CHECK_INTERVAL, self.pool.blocked_for)
        if runtime.front_end.explains_mistakes and not runner.controls_slots:
            overruns = OverrunWatch(runtime, config.pool, runner.executor.running)
            runner.executor.check_time_limits = overruns.check
            periodic.every(CHECK_INTERVAL, overruns.check_running)
        pauses = Pauses(self._transport, self.pool, self.keeper, self._parts.batches)
        periodic.every(CHECK_INTERVAL, pauses.check)
        periodic.every(CHECK_INTERVAL, self.fetcher.gates.recall_cooling)
        periodic.every(CHECK_INTERVAL, self._local_workers.check)
        periodic.every(config.heartbeat_interval, self.heartbeat.beat)
        periodic.every(runner.dedup.hold / 4, partial(runner.dedup.renew, runner.running))
        if keeps_jobs(self._transport):
            periodic.every(CHECK_INTERVAL, self.heartbeat.report_jobs)
        if self._history is not None:
            periodic.every(config.heartbeat_interval, self._history.flush)
            periodic.every(CHECK_INTERVAL, self._history.flush_first_failure)
        if runtime.spool is not None:
            periodic.every(SPOOL_INTERVAL, runtime.spool.look)
        if config.autoscale is not None:
            periodic.every(INTERVAL, partial(self._scale, Autoscale(*config.autoscale)))
        return periodic

    # -- control -----------------------------------------------------------------------------

    def resize(self, slots: int) -> None:
        """Set the number of slots. Raises `ConfigError` if the pool has a fixed size."""
        if slots < 1:
            raise ConfigError(f"a worker needs at least 1 slot, got {slots}")
        before = self.pool.slots
        self.pool.resize(slots)
        self._parts.prefetch.resize(slots)
        self.heartbeat.resize(slots)
        self._inbox.signal_change()
        logger.info("concurrency changed to %d (was %d)", slots, before)

    def consume(self, queues: Sequence[str]) -> None:
        """Replace the consumed queues, and release unstarted jobs of other queues."""
        self.fetcher.consume(self._weights(queues))
        self._parts.wakeups.consume(queues)
        self.heartbeat.consume(queues)
        self.keeper.recall_unstarted(lambda delivery: delivery.queue not in queues)
        self._inbox.signal_change()
        logger.info("queues: %s", ", ".join(queues) or "none")

    def limit(self, task: str, rate: Rate | None) -> None:
        """Set a task's rate limit in this worker, or remove it with ``None``."""
        if not self._parts.throttle.set_rate(task, rate):
            return
        self._inbox.signal_change()
        description = "none" if rate is None else f"{rate.amount} in {rate.per:g} s"
        logger.info("rate limit of %s: %s", task, description)

    def _activity(self) -> float:
        """A value that stays the same only while the worker has no job and is not woken."""
        return time.monotonic() if self.loop.in_pool else self.loop.activity

    def _weights(self, queues: Sequence[str]) -> dict[str, int]:
        return {queue: self._config.weight(queue) for queue in queues}

    def _scale(self, autoscale: Autoscale) -> None:
        slots = self.pool.slots
        wanted = autoscale.decide(slots, self.loop.in_pool, time.monotonic())
        if wanted != slots and not self._inbox.stop:
            self.resize(wanted)

    # -- running and stopping ----------------------------------------------------------------

    def start(self, retries: int | None = 0) -> None:
        """Register and start every thread. Raises `ConfigError` and `TransportError`.

        Each call to an unavailable store is repeated ``retries`` times; ``None``: without limit.
        """
        self._start_retries = retries
        self.pool.prepare()
        self._retrying(self._parts.wakeups.start)
        if not self.pool.has_children:
            if isinstance(self._runtime.clock, SystemClock):
                self._lease_helper.start()
            reset_signals_in_forks(tasks_only=True)
            call_start_hooks(self._hooks, "on_child_start", self._runtime.app)
        self._retrying(self.loop.journal.replay)
        self._retrying(self._local_workers.check_at_startup)
        self._runner.prepare()
        self.start_pool_and_register()
        self._periodic.start()
        if self._relay is not None:
            self._relay.start()
        if self.pool.inline:
            self.watchdog.start()

    def run_until_idle(self, deadline: float | None) -> None:
        """Run the loop until no work is due in the store or in the outbox."""
        if self._relay is not None:
            self._relay.drain()
        self.loop.run(until_idle=True, deadline=deadline)
        while self._relay is not None and not self._inbox.stop and self._relay.drain():
            if deadline is not None and time.monotonic() >= deadline:
                raise TimeoutError("the worker is not idle: its outbox is still being relayed")
            self._inbox.signal_change()
            self.loop.run(until_idle=True, deadline=deadline)

    def start_pool_and_register(self) -> None:
        """Start the pool and register: the steps of `start` that need no background thread.

        A simulation calls only this, and does the threads' work itself.
        """
        put = self._inbox.put
        put_from_child = self._runner.dedup.closing(
            put, None if self._parts.batches is None else self._parts.batches.job_outcomes
        )
        if isinstance(self.pool, MixedPool):
            self.pool.child_done = put_from_child
        self.pool.start(self._execute, put_from_child if self.pool.has_children else put)
        self._runner.lifespans.start(getattr(self.pool, "loop", None), lambda: self._inbox.stop_now)
        self._retrying(self.heartbeat.register)
        self._check_aging()  # a store that was unavailable before has told its capabilities now
        self._runtime.check_needs()

    def _retrying(self, call: Callable[[], None]) -> None:
        """Retry ``call`` while the store is unavailable. A stop request ends it silently."""
        backoff = Backoff()
        while True:
            try:
                call()
            except TransportUnavailable as error:
                if backoff.failures == self._start_retries:
                    raise
                if not backoff.failures:
                    logger.warning("cannot start yet, retrying: %s", error)
            else:
                return
            if not self._inbox.stop:
                self._inbox.wait(backoff.next())
            if self._inbox.stop:
                return

    def _leave(self, on_leaving: Callable[[], None] | None) -> None:
        if self.fetcher.is_store_available:
            self.heartbeat.leave()
        if on_leaving is not None:
            on_leaving()

    def end(self) -> int:
        """Send final settlements, stop the threads and deregister. Returns the number of jobs
        still running.
        """
        abandoned = self.loop.finish()
        self._stop_threads(ABANDON_TIMEOUT if abandoned else JOIN_TIMEOUT)
        if self.fetcher.is_store_available:
            with within(JOIN_TIMEOUT):
                if self._history is not None:
                    self._history.flush()
                self.heartbeat.deregister()
        if not self.pool.has_children:
            call_hooks(self._hooks, lambda hook: hook.on_child_stop(self._runtime.app))
        return abandoned

    def hand_over(self) -> set[str]:
        """Before the process exits, settle finished jobs and release running ones, except those
        with a concurrency key: see `still_leased`.

        Returns the ids of the released jobs, including those that the loop interrupted. Raises
        `TransportError`.

        Settlements that the loop is sending now are sent again, because the process may exit before
        its call completes. The duplicates are harmless.
        """
        outcomes = self._inbox.take()
        if self._parts.batches is not None:
            outcomes = [job for each in outcomes for job in self._parts.batches.job_outcomes(each)]
        done = [outcome.settlement for outcome in outcomes]
        done += [*self.fetcher.sending, *self.fetcher.unsent]
        settled = {id(settlement.delivery) for settlement in done}
        held = [each for each in self.keeper.held() if id(each) not in settled]
        running = [each for each in held if not _has_concurrency_key(each)]
        self.still_leased = list(filter(_has_concurrency_key, held))
        if done or running:
            settlements = [*done, *map(interrupted_settlement, running)]
            self.keeper.stop_renewing(settlements)
            self.loop.journal.save(done)  # the process may end before the store answers
            answers = zip(settlements, self._transport.settle(settlements), strict=True)
            self.loop.journal.save(())
            self.fetcher.queue_hooks_for([each for each, how in answers if how is Settled.DONE])
        # The loop may have interrupted the same jobs meanwhile.
        return {each.job_id for each in (*running, *self.loop.interrupted)}

    def running(self) -> list[RunningJob]:
        """The running jobs."""
        return list(self._runner.running.values())

    def throttled_queues(self) -> list[str]:
        """The queues with jobs that wait for a rate limit of this worker."""
        return self._parts.throttle.waiting_queues()

    def health(self, stuck_after: float) -> Health:
        """See `Worker.health`."""
        stuck = self.loop.stall_detector.stuck(stuck_after) or self._blocked(stuck_after)
        if stuck:
            return Health(live=False, ready=False, status=f"stuck: {stuck}")
        if (refusal := self.fetcher.refusal) is not None:
            since, error = refusal
            live = time.monotonic() - since <= stuck_after
            return Health(live=live, ready=False, status=f"cannot settle jobs: {error}")
        if self._inbox.stop:
            return Health(live=True, ready=False, status="stopping")
        if not self.heartbeat.registered:
            return Health(live=True, ready=False, status="starting")
        is_blocked = self.loop.stall_detector.in_store_for() > STORE_TIMEOUT
        if is_blocked or not self.fetcher.is_store_available:
            return Health(live=True, ready=False, status="the store is unavailable")
        running, processed = self._load()
        return Health(
            live=True, ready=True, status=f"{running} jobs running, {processed} processed"
        )

    def _stall(self) -> str:
        return self.loop.stall_detector.confirmed_stall(self._stuck_after)

    def _blocked(self, after: float) -> str:
        """Describe a blocked event loop. The application's startup may block it without a limit."""
        if not (self.heartbeat.registered and isinstance(self.pool, CanBlock)):
            return ""
        seconds = self.pool.blocked_for()
        return f"the event loop has been blocked for {seconds:.0f} s" if seconds > after else ""

    def crash(self) -> None:
        """Stop the threads after an error in the loop, without calling the store."""
        self.pool.withdraw()
        self._stop_threads(ABANDON_TIMEOUT)

    def _stop_threads(self, timeout: float) -> None:
        self._runner.lifespans.stop(self._config.shutdown_timeout)  # while the pool's loop runs
        if self._relay is not None:
            self._relay.stop()
        self._runner.stop(timeout)
        self.watchdog.stop()
        self._periodic.stop(JOIN_TIMEOUT)
        self._lease_helper.stop()
        self._parts.wakeups.stop()

    def _execute(self, delivery: Delivery) -> Outcome:
        # The delivery may have been recalled since the loop last checked: in the solo pool, the
        # loop's thread was running the previous job.
        recalled = self._outcome_if_recalled(delivery) if self.keeper.recalls else None
        return recalled or self._runner.executor.execute(delivery)

    def _outcome_if_recalled(self, delivery: Delivery) -> Outcome | None:
        if type(delivery) is BatchDelivery and any(map(self.keeper.recalled, delivery.jobs)):
            return Outcome(Release(delivery))  # its other jobs run alone
        reason = self.keeper.recalled(delivery)
        if reason is None:
            return None
        if reason is Recall.REVOKED:
            return Outcome(self.fetcher.revoke_unstarted(delivery))
        return Outcome(Release(delivery))

    def _extend(self, delivery: Delivery) -> bool:
        return self.keeper.extend(delivery)

    def _load(self) -> tuple[int, int]:
        return len(self._runner.running), self.fetcher.counts.processed


def _history_of(runtime: Runtime, config: Config) -> HistoryRecorder | None:
    if not config.history or not keeps_jobs(runtime.transport):
        return None
    return HistoryRecorder(runtime.transport, runtime.clock, timeout=config.lease / 10)


def _both(first: Callable[[T], None], second: Callable[[T], None] | None) -> Callable[[T], None]:
    if second is None:
        return first

    def call(value: T) -> None:
        first(value)
        second(value)

    return call


def _relay_of(runtime: Runtime) -> Relays | None:
    if not (outboxes := runtime.outboxes):
        return None
    from taskmq.client.outbox import Relays  # imported only if configured

    return Relays(outboxes, runtime.clock)


def _has_concurrency_key(delivery: Delivery) -> bool:
    """Whether settling the job lets another one with its key start."""
    try:
        return concurrency_gate(load(delivery.envelope).limits) is not None
    except MessageError:
        return False
