"""Build, start and stop the components of one run of a worker."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from taskmq.app import App
from taskmq.batching import batch_policy_of
from taskmq.clock import SystemClock
from taskmq.config import Config
from taskmq.errors import ConfigError, TransportUnavailable
from taskmq.execution.dedup import Dedup
from taskmq.execution.executor import Executor, Outcome
from taskmq.hooks import WorkerHook
from taskmq.model import lease_grace
from taskmq.model.deliveries import BatchDelivery
from taskmq.model.limits import Rate
from taskmq.pools import Done, Pool, RunningJob, Setting, make_pool
from taskmq.pools.base import CanBlock
from taskmq.pools.forking import reset_signals_in_forks
from taskmq.pools.green import GreenPool
from taskmq.pools.lifespans import Lifespans
from taskmq.records import Dropped
from taskmq.support.deadlines import within
from taskmq.transport import Delivery, Release, Settlement, keeps_jobs

from .flow.autoscale import INTERVAL, Autoscale
from .flow.hook_deliveries import HookDeliveries, Take
from .flow.pauses import Pauses
from .flow.prefetch import Prefetch
from .flow.rate_limits import Throttle
from .inbox import Inbox
from .leases.interrupt import has_concurrency_key, interrupted_settlement
from .leases.lease_helper import LeaseHelper
from .leases.lease_renewal import RENEW_EVERY, LeaseKeeper
from .leases.local_workers import LocalWorkers
from .leases.solo_watchdog import Watchdog
from .leases.withdrawal import Recall
from .loop import Loop, Parts
from .monitoring.commands import command_reader
from .monitoring.health import Health
from .monitoring.heartbeat import Heartbeat, describe_worker
from .monitoring.history import HistoryRecorder
from .monitoring.overruns import OverrunWatch
from .monitoring.stall_detection import STORE_TIMEOUT
from .periodic import PeriodicRunner
from .store.backoff import Backoff
from .store.fetcher import Fetcher
from .store.wakeups import WakeupWatcher
from .timing import REAL, Timing

if TYPE_CHECKING:
    from taskmq.execution.log_capture import LogCapture
    from taskmq.outbox import Relay

    from .flow.batches import BatchCollector
    from .monitoring.job_logs import JobLogWriter
    from .store.idle import IdleGate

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
LAST_LOGS_TIMEOUT = 1.0
"""Seconds for which a stopping worker waits for its last log lines to be stored."""
ABANDON_TIMEOUT = 0.05
"""Replaces `JOIN_TIMEOUT` when some slots are known to be still running a job."""


class Session:
    """The components that exist only while a worker runs."""

    def __init__(
        self,
        app: App,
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
        timing: Timing = REAL,
        pools: Callable[[str, int, Setting], Pool] = make_pool,
    ) -> None:
        """Raises `ConfigError` and `TransportError`, before anything has been started."""
        self._dedup = Dedup(app, lease=config.lease)
        has_batches = any(map(batch_policy_of, app.tasks))
        executor = Executor
        if has_batches:
            from taskmq.execution.batches import BatchExecutor  # imported only if needed

            executor = BatchExecutor
        self._executor = executor(app, worker=name, extend=self._extend, dedup=self._dedup)
        self._executor.is_stopping = lambda: inbox.stop
        self._executor.on_start = on_job_start
        self._logs = _job_logs_of(app, config, self._executor)
        keep_log = None if self._logs is None else self._logs[1].add
        setting = Setting(
            app, config, name, hooks, self._executor, lambda: inbox.stop, keep_log, on_job_start
        )
        slots = config.concurrency if config.autoscale is None else config.autoscale[0]
        self.pool = pools(config.pool, slots, setting)
        if config.autoscale is not None and not _controls_slots(self.pool):
            raise ConfigError(
                f"autoscale requires the processes pool: {config.pool!r} has a fixed size"
            )
        for hook in hooks:
            hook.validate(app)
        check_pool_supports_tasks(app, self.pool, config)
        self._lifespans = Lifespans(app, () if self.pool.has_children else hooks)
        app.check_needs()
        self._transport = transport = app.transport
        self._inbox = inbox
        self._setting = setting
        self._start_retries: int | None = 0
        self.still_leased: list[Delivery] = []
        """The jobs that `hand_over` has not released, because their threads hold a key."""
        remote = self.pool.remote
        self._running: Mapping[str, RunningJob] = (
            self._executor.running if remote is None else remote
        )
        self._lease_helper = LeaseHelper(transport, config.lease)
        self.keeper = LeaseKeeper(
            transport,
            lease=config.lease,
            clock=app.clock,
            running=self._running,
            recall=inbox.recall,
            terminate=self.pool.terminate if _terminates_jobs(app, self.pool) else None,
            publish=None if self.pool.has_children else self._lease_helper.publish,
        )
        self._history = history = _history_of(app, config)
        if history is not None:
            on_outcomes = _both(history.on_outcomes, on_outcomes)
            on_dropped = _both(history.on_dropped, on_dropped)
        self.fetcher = Fetcher(
            app,
            worker=name,
            queues=self._weights(queues),
            lease=config.lease,
            keeper=self.keeper,
            timing=timing,
            on_settled=on_settled,
            on_dropped=on_dropped,
            on_leases_lost=on_leases_lost,
        )
        self._wakeups = WakeupWatcher(transport, queues, inbox.signal_change, config.idle_poll)
        self._prefetch = Prefetch(
            self.pool.slots, config.prefetch, has_children=self.pool.has_children
        )
        self._throttle = Throttle(app.tasks, config.queues, app.clock)
        self._batches = self._batch_collector(timing) if has_batches else None
        self.watchdog = Watchdog(
            self.pool, transport, self.keeper, inbox, long_job=self._prefetch.long
        )
        record = describe_worker(
            app, config, name=name, queues=tuple(queues), slots=self.pool.slots
        )
        grace = record.meta.get(lease_grace.META_KEY)
        can_resize = _controls_slots(self.pool) and config.autoscale is None
        commands = command_reader(app, inbox, self.resize if can_resize else None)
        self.loop = Loop(
            app,
            Parts(
                pool=self.pool,
                inbox=inbox,
                prefetch=self._prefetch,
                fetcher=self.fetcher,
                wakeups=self._wakeups,
                running=self._running,
                throttle=self._throttle,
                turn=self.watchdog.turn if self.pool.inline else self.pool.turn,
                timing=timing,
                batches=self._batches,
                lease_grace=grace if keeps_jobs(transport) else None,
            ),
            worker=name,
            shutdown_timeout=config.shutdown_timeout,
            on_deliveries=on_deliveries,
            on_leaving=on_leaving,
            on_outcomes=on_outcomes,
            hook_deliveries=HookDeliveries(inbox, take, most_taken),
            idle_interval=config.idle_interval,
        )
        self.heartbeat = Heartbeat(
            app, record, self._load, self._idle_gate(), self.running, commands
        )
        self._local_workers = LocalWorkers(
            transport,
            self.heartbeat,
            inbox.signal_change,
            inbox.drop,
            self._idle_gate(),
            self.loop.journal.replay,
        )
        self._periodic = PeriodicRunner()
        self._periodic.every(config.lease * RENEW_EVERY, self.keeper.renew)
        self._periodic.every(config.lease * RENEW_EVERY, self._lease_helper.beat)
        self._periodic.every(CHECK_INTERVAL, self.keeper.check)
        if isinstance(self.pool, CanBlock):
            self._periodic.every(CHECK_INTERVAL, self.pool.blocked_for)
        if app.explains_mistakes and not _controls_slots(self.pool):
            overruns = OverrunWatch(app, config.pool, self._executor.running)
            self._executor.check_time_limits = overruns.check
            self._periodic.every(CHECK_INTERVAL, overruns.check_running)
        pauses = Pauses(transport, self.pool, self.keeper, self._batches)
        self._periodic.every(CHECK_INTERVAL, pauses.check)
        self._periodic.every(CHECK_INTERVAL, self._local_workers.check)
        self._periodic.every(config.heartbeat_interval, self.heartbeat.beat)
        self._periodic.every(self._dedup.hold / 4, partial(self._dedup.renew, self._running))
        if keeps_jobs(transport):
            self._periodic.every(CHECK_INTERVAL, self.heartbeat.report_jobs)
        if history is not None:
            self._periodic.every(config.heartbeat_interval, history.flush)
        if app.spool is not None:
            self._periodic.every(SPOOL_INTERVAL, app.spool.look)
        self._relay = _relay_of(app)
        if config.autoscale is not None:
            self._periodic.every(INTERVAL, partial(self._scale, Autoscale(*config.autoscale)))

    def resize(self, slots: int) -> None:
        """Set the number of slots. Raises `ConfigError` if the pool has a fixed size."""
        if slots < 1:
            raise ConfigError(f"a worker needs at least 1 slot, got {slots}")
        before = self.pool.slots
        self.pool.resize(slots)
        self._prefetch.resize(slots)
        self.heartbeat.resize(slots)
        self._inbox.signal_change()
        logger.info("concurrency changed to %d (was %d)", slots, before)

    def consume(self, queues: Sequence[str]) -> None:
        """Replace the consumed queues, and release unstarted jobs of other queues."""
        self.fetcher.consume(self._weights(queues))
        self._wakeups.consume(queues)
        self.heartbeat.consume(queues)
        self.keeper.recall_unstarted(lambda delivery: delivery.queue not in queues)
        self._inbox.signal_change()
        logger.info("queues: %s", ", ".join(queues) or "none")

    def limit(self, task: str, rate: Rate | None) -> None:
        """Set a task's rate limit in this worker, or remove it with ``None``."""
        if not self._throttle.set_rate(task, rate):
            return
        self._inbox.signal_change()
        description = "none" if rate is None else f"{rate.amount} in {rate.per:g} s"
        logger.info("rate limit of %s: %s", task, description)

    def _batch_collector(self, timing: Timing) -> BatchCollector:
        from .flow.batches import BatchCollector  # imported only if needed

        return BatchCollector(
            self._setting.app.tasks,
            prefetch=self._setting.config.prefetch,
            held=lambda: len(self.keeper) - len(self.fetcher.unsent),
            unless_recalled=self._outcome_if_recalled,
            monotonic=timing.monotonic,
            now=self._setting.app.clock.now,
        )

    def _idle_gate(self) -> IdleGate | None:
        interval = self._setting.config.idle_interval
        if interval is None:
            return None
        from .store.idle import IdleGate  # imported only if configured

        return IdleGate(interval, self._activity)

    def _activity(self) -> float:
        """A value that stays the same only while the worker has no job and is not woken."""
        return time.monotonic() if self.loop.in_pool else self.loop.activity

    def _weights(self, queues: Sequence[str]) -> dict[str, int]:
        return {queue: self._setting.config.weight(queue) for queue in queues}

    def _scale(self, autoscale: Autoscale) -> None:
        slots = self.pool.slots
        wanted = autoscale.decide(slots, self.loop.in_pool, time.monotonic())
        if wanted != slots and not self._inbox.stop:
            self.resize(wanted)

    def start(self, retries: int | None = 0) -> None:
        """Register and start every thread. Raises `TransportError`.

        Each call to an unavailable store is repeated ``retries`` times; ``None``: without limit.
        """
        self._start_retries = retries
        self.pool.prepare()
        self._retrying(self._wakeups.start)
        if not self.pool.has_children:
            if isinstance(self._setting.app.clock, SystemClock):
                self._lease_helper.start()
            reset_signals_in_forks(tasks_only=True)
            self._call_hooks("on_child_start")
        self._retrying(self.loop.journal.replay)
        self._retrying(self._local_workers.check_at_startup)
        for part in self._logs or ():
            part.start()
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
        put: Done = self._inbox.put
        if self.pool.has_children:
            put = self._dedup.closing(
                put, None if self._batches is None else self._batches.job_outcomes
            )
        self.pool.start(self._execute, put)
        self._lifespans.start(getattr(self.pool, "loop", None), lambda: self._inbox.stop_now)
        self._retrying(self.heartbeat.register)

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
            self._call_hooks("on_child_stop")
        return abandoned

    def hand_over(self) -> int:
        """Before the process exits, settle finished jobs and release running ones, except those
        with a concurrency key: see `still_leased`.

        Returns the number of released jobs, including those that the loop interrupted. Raises
        `TransportError`.

        Settlements that the loop is sending now are sent again, because the process may exit before
        its call completes. The duplicates are harmless.
        """
        outcomes = self._inbox.take()
        if self._batches is not None:
            outcomes = [job for each in outcomes for job in self._batches.job_outcomes(each)]
        done = [outcome.settlement for outcome in outcomes]
        done += [*self.fetcher.sending, *self.fetcher.unsent]
        settled = {id(settlement.delivery) for settlement in done}
        held = [each for each in self.keeper.held() if id(each) not in settled]
        running = [each for each in held if not has_concurrency_key(each)]
        self.still_leased = list(filter(has_concurrency_key, held))
        if done or running:
            settlements = [*done, *map(interrupted_settlement, running)]
            self.keeper.stop_renewing(settlements)
            self.loop.journal.save(done)  # the process may end before the store answers
            self._transport.settle(settlements)
            self.loop.journal.save(())
        # The loop may have interrupted the same jobs meanwhile.
        return len({each.job_id for each in (*running, *self.loop.interrupted)})

    def running(self) -> list[RunningJob]:
        """The running jobs."""
        return list(self._running.values())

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
        self._lifespans.stop(self._setting.config.shutdown_timeout)  # while the pool's loop runs
        if self._relay is not None:
            self._relay.stop()
        self.pool.stop(timeout)
        if self._logs is not None:
            capture, writer = self._logs
            capture.stop()
            writer.stop(LAST_LOGS_TIMEOUT)
        self.watchdog.stop()
        self._periodic.stop(JOIN_TIMEOUT)
        self._lease_helper.stop()
        self._wakeups.stop()

    def _execute(self, delivery: Delivery) -> Outcome:
        # The delivery may have been recalled since the loop last checked: in the solo pool, the
        # loop's thread was running the previous job.
        recalled = self._outcome_if_recalled(delivery) if self.keeper.recalls else None
        return recalled or self._executor.execute(delivery)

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

    def _call_hooks(self, name: str) -> None:
        """Call a child-process hook in this process, for pools without children."""
        for hook in self._setting.hooks:
            try:
                getattr(hook, name)(self._setting.app)
            except Exception:
                logger.exception("%s of the worker hook failed", name)

    def _load(self) -> tuple[int, int]:
        return len(self._running), self.fetcher.counts.processed


def _history_of(app: App, config: Config) -> HistoryRecorder | None:
    if not config.history or not keeps_jobs(app.transport):
        return None
    return HistoryRecorder(app.transport, app.clock, timeout=config.lease / 10)


def _job_logs_of(
    app: App, config: Config, executor: Executor
) -> tuple[LogCapture, JobLogWriter] | None:
    if not config.job_logs:
        return None
    from taskmq.execution.log_capture import LogCapture  # imported only if configured
    from taskmq.model.job_logs import can_keep

    from .monitoring.job_logs import JobLogWriter

    if not can_keep(app.transport):
        logger.warning("job logs are not kept: this broker has no job store")
        return None
    writer = JobLogWriter(app.transport, app.clock, config.job_log_bytes)
    return LogCapture(executor.running, writer.add, config.job_log_bytes), writer


def _both(first: Callable[[T], None], second: Callable[[T], None] | None) -> Callable[[T], None]:
    if second is None:
        return first

    def call(value: T) -> None:
        first(value)
        second(value)

    return call


def _relay_of(app: App) -> Relay | None:
    if app.outbox is None or app.is_eager:
        return None
    from taskmq.outbox import Relay  # imported only if configured

    return Relay(app.outbox, app.clock)


def _controls_slots(pool: Pool) -> bool:
    """Whether the pool can end a running job and change its size."""
    return pool.has_children or isinstance(pool, GreenPool)


def _terminates_jobs(app: App, pool: Pool) -> bool:
    """Whether ``terminate`` does more in this pool than a plain revocation."""
    return _controls_slots(pool) or (pool.runs_coroutines and not app.interrupts_coroutines)


def check_pool_supports_tasks(app: App, pool: Pool, config: Config) -> None:
    """Raise `ConfigError` for a task that the pool cannot run or whose limit it cannot enforce."""
    unlimited = []
    shared = app.transport.capabilities.shared
    for task in app.tasks:
        if task.injection is not None:
            task.injection.check_supplied()
        if task.is_async and not pool.runs_coroutines:
            raise ConfigError(
                f"task {task.name!r} is async def, which the {config.pool} pool cannot run: use "
                "pool='asyncio', or make it a plain function (asyncio.run inside it works)"
            )
        if task.policy.dedup is not None and pool.has_children and not shared:
            raise ConfigError(
                f"task {task.name!r} has a dedup key, and the store {app.store_name} "
                f"is local to one process: children of the {config.pool} pool cannot reach it"
                f" (use another store, "
                "e.g. sqlite:///jobs.db, or pool='threads')"
            )
        if task.policy.hard_timeout is not None and not _controls_slots(pool):
            unlimited.append(task)
    if not unlimited:
        return
    if config.unsupported_limits == "refuse":
        raise ConfigError(
            f"task {unlimited[0].name!r} has a hard_timeout, and the {config.pool} "
            f"pool cannot kill jobs: use"
            " pool='processes', or unsupported_limits='warn' to go without the limit"
        )
    names = ", ".join(repr(task.name) for task in unlimited)
    logger.warning(
        "hard_timeout has NO EFFECT in the %s pool, "
        "which cannot kill jobs: task %s may run forever (use pool='processes' to enforce it)",
        config.pool,
        names,
    )
