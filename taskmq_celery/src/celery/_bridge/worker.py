"""Run an engine worker for a Celery app."""

from __future__ import annotations

import _thread
import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from celery._bridge.control.inspection import Inspection
from celery._bridge.execution.custom_strategies import TakenJobs
from taskmq import App, Config, Rate
from taskmq.base.celery.start_method import start_method_of_billiard
from taskmq.base.environment import variable_value
from taskmq.base.threads.greenlets import LIBRARIES, is_patched
from taskmq.errors import ConfigError, TransportError
from taskmq.frontend.workers import WAKE_SIGNALS, Worker, WorkerReport, interrupt_threads
from taskmq.hooks import MOST_HELD, WorkerHook
from taskmq_celery.configuration.switches import is_on
from taskmq_celery.configuration.worker_rates import tasks_with_native_rates
from taskmq_celery.message import limits
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.policy import at_most_once_tasks
from taskmq_celery.wire.polling import check_interval, idle_interval, lease_settings

from .engine import close_engine, engine_for
from .execution import run_job  # noqa: F401  # loaded before any fork, so that children share it

if TYPE_CHECKING:
    from celery.app.base import Celery
    from celery.worker.children import Children

__all__ = [
    "MOST_HELD",
    "POOLS",
    "ChildHook",
    "ConfigError",
    "EngineWorker",
    "WorkerPlan",
    "WorkerReport",
    "child_engine",
    "lacks_patches",
    "spec_of",
    "start_method_of_billiard",
]

logger = logging.getLogger("celery.worker")

POOLS = {
    "solo": "solo",
    "threads": "threads",
    "prefork": "processes",
    "processes": "processes",
    "eventlet": "eventlet",
    "gevent": "gevent",
    "asyncio": "asyncio",
    "custom": "threads",
}
"""The engine's pool for each of Celery's names."""


PROCESSES = "processes"
SHORTEST_PARK = 0.001
"""Seconds. The engine needs a positive ``park_ttl``."""
GREEN_LEASE = {"lease": 900.0}
"""A greenlet renews the leases, so a task that never yields delays the renewal."""


def spec_of(app: Celery, skip: Collection[str] = ()) -> str:
    """How a spawned child finds an app; see `taskmq.pools.processes.child_settings.spec_of`."""
    from taskmq.frontend import processes  # slow to import

    return processes.spec_of(app, skip)


def lacks_patches(pool: str) -> bool:
    """Whether ``pool`` is a green pool that this process is not patched for."""
    return pool in LIBRARIES and not is_patched(pool)


@contextmanager
def _quiet_engine() -> Iterator[None]:
    """Hide the engine's log lines below WARNING, since Celery's own lines report the same."""
    engine_logger = logging.getLogger("taskmq")
    level = engine_logger.level
    if level == logging.NOTSET and not logger.isEnabledFor(logging.DEBUG):
        engine_logger.setLevel(logging.WARNING)
    try:
        yield
    finally:
        engine_logger.setLevel(level)


@dataclass(frozen=True)
class WorkerPlan:
    """The worker's options, in Celery's terms. Durations are seconds."""

    hostname: str
    queues: Sequence[str]
    concurrency: int
    pool: str = "threads"
    prefetch: int | None = None
    """Most jobs held at once; ``None`` lets the engine adapt."""
    most_taken: int = MOST_HELD
    """The most jobs that custom strategies may hold at once."""
    start_retries: int | None = 0
    """How often to try again if the store becomes unavailable during the start."""
    settings: dict[str, Any] = field(default_factory=dict)
    """Further fields of the engine's `taskmq.Config`."""


def _warn_of_kept_rates(app: Celery) -> None:
    if app.conf.worker_disable_rate_limits and (names := tasks_with_native_rates(app)):
        logger.warning(
            "worker_disable_rate_limits does not apply to the taskmq rate limits of %s. "
            "To lift one, remove it from its task.",
            ", ".join(names),
        )


def _with_idle_intervals(conf: Any, timing: dict[str, float]) -> dict[str, float]:
    """Add the intervals that follow from ``polling_interval``."""
    heartbeat = min(check_interval(conf), timing.get("lease", Config().lease) / 2)
    return {"heartbeat_interval": heartbeat, **timing, "idle_interval": idle_interval(conf)}


class EngineWorker:
    """Runs the tasks of a Celery app. Nothing is opened before `start`.

    Raises what `engine_for` raises: `taskmq.ConfigError`, `taskmq.TransportError`.
    """

    def __init__(self, celery_app: Celery, plan: WorkerPlan, hook: WorkerHook) -> None:
        pool = POOLS.get(plan.pool, "threads")
        if pool == PROCESSES and not engine_for(celery_app).transport.capabilities.shared:
            pool = "threads"  # a child would publish into a store of its own
            logger.info(
                "Pool %s: the broker is local to this process, so tasks run in threads", plan.pool
            )
        celery_app.finalize(auto=True)
        _warn_of_kept_rates(celery_app)
        at_most_once = at_most_once_tasks(celery_app)
        timing = lease_settings(celery_app.conf) or (GREEN_LEASE if pool in LIBRARIES else {})
        if broker_of(celery_app.conf).polls_rarely:
            timing = _with_idle_intervals(celery_app.conf, timing)
        if not is_on(celery_app.conf, "taskmq_keep_unknown_tasks"):
            timing = {**timing, "park_ttl": SHORTEST_PARK}
        is_on(celery_app.conf, "taskmq_store_revocations")  # refuses a bad value before a revoke
        self.engine = engine_for(
            celery_app,
            concurrency=plan.concurrency,
            pool=pool,
            **({} if plan.prefetch is None else {"prefetch": plan.prefetch}),
            **timing,
            metrics=variable_value(os.environ, "TASKMQ_METRICS")
            or celery_app.conf.get("taskmq_metrics"),
            history=is_on(celery_app.conf, "taskmq_history"),
            **plan.settings,
        )
        kills = is_on(celery_app.conf, "taskmq_kill_after_terminate")
        self.engine._runtime.front_end.kills_after_sigterm = kills
        self.engine._runtime.front_end.at_most_once_tasks = at_most_once
        self.has_stopped = False
        self._is_solo = pool == "solo"
        cannot_kill = pool in ("solo", "threads")
        self.must_finish_tasks = cannot_kill and bool(at_most_once)
        """Whether every stop waits for the running tasks, as with Celery's threads. Nothing would
        run an abandoned at-most-once task again."""
        self._held_queues = plan.queues
        self._celery_app = celery_app
        self.taken = TakenJobs(celery_app, self.engine)
        self._worker = self.taken.worker = Worker(
            self.engine,
            queues=list(plan.queues),
            name=plan.hostname,
            hook=hook,
            start_retries=plan.start_retries,
            scheduler=False,  # Celery has its own beat.
        )
        self._stages: Iterator[WorkerReport | None] = iter(())

    def _run_in_stages(self) -> Iterator[WorkerReport | None]:
        try:
            with _quiet_engine():
                yield from self._worker._run_in_stages()
        finally:
            self.has_stopped = True
            # A worker in another thread is embedded: its process, and so its tasks, go on.
            if threading.current_thread() is threading.main_thread():
                interrupt_threads(self._worker.running)
                self.hand_over()

    def start(self) -> None:
        """Open the store and start the pool. No job is reserved before `work`."""
        self._stages = self._run_in_stages()
        next(self._stages)

    def work(self) -> None:
        """Run jobs until a shutdown is requested. Some may still be running afterwards."""
        next(self._stages)

    def finish(self, on_stopped: Callable[[WorkerReport], object]) -> None:
        """Stop, wait for the running jobs as the shutdown allows, and raise the error that has
        stopped the engine, if any. Does nothing unless the engine runs."""
        self._worker.stop()
        for report in self._stages:
            if report is not None:
                on_stopped(report)

    def close(self) -> None:
        """Close the store."""
        close_engine(self._celery_app)

    @property
    def inspection(self) -> Inspection:
        """The worker's current state, for ``celery inspect``."""
        return Inspection(self.engine, self._worker, self._held_queues)

    def consume(self, queues: Sequence[str]) -> None:
        """Consume from these queues from now on. Thread-safe."""
        self._worker.consume(queues)
        kept = self._held_queues if broker_of(self._celery_app.conf).has_celery_queues else ()
        self._held_queues = list(dict.fromkeys([*kept, *queues]))

    def limit(self, task: str, rate: Rate | None) -> None:
        """Change a task's rate limit. Thread-safe."""
        self._worker.limit(task, rate)

    def limit_time(self, task: str, hard: float | None, soft: float | None) -> None:
        """Set a task's time limits for jobs that have none. A soft limit above the hard one is
        ignored. Thread-safe."""
        hard, soft = limits((hard, soft))
        self._worker.limit_time(task, soft, hard)

    def restart_pool(self) -> None:
        """Replace the child processes. Thread-safe."""
        self._worker.restart_pool()

    @property
    def is_running_tasks(self) -> bool:
        """Whether a task runs, in the pool or in the application's own strategy."""
        return bool(self._worker.running() or len(self.taken))

    def blocked_for(self) -> float:
        """See `taskmq.worker.Worker.blocked_for`."""
        return self._worker.blocked_for()

    def hand_over(self) -> None:
        """See `taskmq.worker.Worker.hand_over`. In an outage, the outcomes stay in a file."""
        with suppress(TransportError):
            self._worker.hand_over()

    def give_back(self) -> None:
        """Release the jobs that the application holds and has not settled. A stop waits until they
        are settled or released. Thread-safe."""
        self.taken.give_all_back()

    def stop(self, within: float | None = None) -> None:
        """Finish running jobs and release the others; after ``within`` seconds, release the running
        ones too. Safe in a signal handler."""
        self._worker.stop(None if self.must_finish_tasks else within)

    def interrupt_solo_task(self, after: float) -> None:
        """Unwind a task that still blocks the main thread in ``after`` seconds. Only for a process
        that is exiting. Safe in a signal handler, unlike `threading.Thread.start`."""

        def interrupt() -> None:
            time.sleep(after)
            interrupt_threads(self._worker.running)

        is_main = threading.current_thread() is threading.main_thread()
        if self._is_solo and is_main and not self.must_finish_tasks and self._worker.running():
            for number in WAKE_SIGNALS:
                signal.signal(number, lambda *_: None)
            _thread.start_new_thread(interrupt, ())

    def stop_now(self) -> None:
        """Abandon running jobs; another worker will run them again. Safe in a signal handler."""
        if self.must_finish_tasks:
            self._worker.stop()
        else:
            self._worker.stop_now()


def child_engine(celery_app: Celery, children: Children) -> App:
    """The engine app of a spawned child."""
    engine = engine_for(celery_app, pool=PROCESSES)
    engine.add_hook(ChildHook(celery_app, children))
    return engine


class ChildHook(WorkerHook):
    """Prepares each process that runs tasks."""

    def __init__(self, celery_app: Celery, children: Children) -> None:
        self._celery_app = celery_app
        self._children = children

    def lifespan(self, app: App) -> AbstractAsyncContextManager[object] | None:
        pool = app.config.pool
        if pool != "asyncio" and not self._celery_app.conf.get("taskmq_lifespan"):
            return None
        if pool in LIBRARIES:
            raise ConfigError(f"taskmq_lifespan cannot run in the {pool} pool: use -P asyncio")
        from .aio.worker_loop import worker_lifespan  # loads asyncio

        return worker_lifespan(self._celery_app, app.config)

    def on_child_start(self, app: App) -> None:
        if app._runtime.child_index is not None:
            self._children.on_child_start(app._runtime.child_index, app._runtime.send_to_worker)
            app.load()  # tasks that the child has just imported

    def on_child_stop(self, app: App) -> None:
        if app._runtime.child_index is not None:
            self._children.on_child_stop()
