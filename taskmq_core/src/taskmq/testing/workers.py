"""Run a real worker step by step from a test.

The worker uses the app's real store, pool, retries and leases. `isolated` temporarily gives an app
a private store and a fake clock.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict
from functools import partial
from typing import Any, Literal

from taskmq.app import App
from taskmq.base.clock import StoppableClock
from taskmq.base.durations import Duration
from taskmq.base.threads.event_loops import LoopThread, running_loop
from taskmq.base.units import to_seconds
from taskmq.client.optional_stores import make_outbox
from taskmq.client.task_declarations import tasks_with_rules
from taskmq.config import Config
from taskmq.errors import ConfigError, TransportUnavailable, UnknownTask
from taskmq.execution.eager import EagerRunner, SkippingClock
from taskmq.execution.frameworks import DEFAULT, framework_of
from taskmq.frontend import FrontEndApp
from taskmq.records import JobFilter, JobRecord
from taskmq.scheduler import Scheduler
from taskmq.tasks.task import Task
from taskmq.transport import Reservation, Transport
from taskmq.transports.memory import MemoryTransport
from taskmq.worker import Worker, WorkerReport
from taskmq.worker.monitoring.declarations import Declarer

from .clock import FakeClock, fake_clock_of
from .crash import CrashingTransport, CrashPoints, WorkerCrashed
from .faults import FaultyTransport, Plan
from .loop_worker import LoopOfTest, in_new_thread, wait_for

__all__ = ["CrashAt", "WorkerDriver", "eager", "isolated", "set_eager", "worker_for"]

CrashAt = Mapping["str | Task[..., Any]", "int | Collection[int]"]
"""The delivery numbers that crash the worker, by task: ``{"flaky": 2}``, ``{flaky: (1, 2)}``."""

Work = Callable[[LoopOfTest | None], WorkerReport]

WORKER_NUMBERS = itertools.count(1)
MAX_LISTED_JOBS = 1_000_000


@contextmanager
def worker_for(
    app: App | FrontEndApp,
    *,
    pool: Literal["solo", "threads", "asyncio"] | None = None,
    concurrency: int | None = None,
    crash_at: CrashAt | None = None,
    fail_at: CrashAt | None = None,
    faults: Plan | None = None,
    scheduler: bool = True,
) -> Iterator[WorkerDriver]:
    """Create a worker for a test. It uses the app's store, and runs jobs only when asked to.

    >>> with worker_for(app) as w:
    ...     handle = send.delay("a@b.com")
    ...     w.run_until_idle()

    By default, plain tasks run one at a time in the test's own thread, so breakpoints work and the
    order is deterministic. If the app has ``async def`` tasks, they run concurrently on an event
    loop, as in a real worker. ``concurrency`` defaults to the app's.

    ``crash_at={"flaky": 2}`` crashes the worker after the second run of a ``flaky`` job, before it
    is settled. The next worker gets the job once its lease expires. ``fail_at`` is an alias.
    ``faults`` injects faults into the worker's calls to the store. Raises `ConfigError` for an
    unknown task. With ``scheduler=False``, `WorkerDriver.advance` runs no schedules.

    ``app`` can be a Celery app. The worker then runs its Celery tasks and its native ones.
    """
    app = app if isinstance(app, App) else app._taskmq_engine()
    app._runtime.follow_test_run()
    app.load()
    config = app.config.replace(
        pool=pool or "solo",
        concurrency=concurrency or app.config.concurrency,
        # These pools cannot enforce hard limits, and tests do not need them.
        unsupported_limits="warn",
    )
    points = _crash_points(app, {**(fail_at or {}), **(crash_at or {})})
    if points:
        config = config.replace(prefetch=config.concurrency)  # so that a crash loses few other jobs
    if tasks_with_rules(app._runtime):  # for calls by name that precede the first run
        with suppress(TransportUnavailable):
            Declarer(app._runtime).declare(app.queues())
    driver = WorkerDriver(
        app, config, points, faults, chooses_pool=pool is None, scheduler=scheduler
    )
    app._runtime.test_workers += 1
    try:
        yield driver
    finally:
        app._runtime.test_workers -= 1
        driver._close_loop()


class WorkerDriver:
    """Runs a worker on request and replaces it after a crash. Created by `worker_for`.

    ``crashes`` counts the crashes so far.
    """

    def __init__(
        self,
        app: App,
        config: Config,
        points: CrashPoints,
        faults: Plan | None,
        *,
        chooses_pool: bool = False,
        scheduler: bool = True,
    ) -> None:
        self._has_scheduler = scheduler
        self.crashes = 0
        self._chooses_pool = chooses_pool
        self._loop_thread: LoopThread | None = None
        self._app = app
        self._config = config
        self._points = points
        self._faults = faults

    def run_until_idle(self, timeout: Duration | None = None) -> WorkerReport:
        """Run until no job is ready; return the combined report of all workers used.

        Without ``timeout``, jobs that are due later are not waited for. With it, and a real
        clock, jobs due within ``timeout`` seconds are. A fake clock moves only by `advance`.
        Raises ``TimeoutError`` if jobs are still running after ``timeout`` seconds.
        """
        return self._drive(partial(self._run_until_idle, timeout))

    async def arun_until_idle(self, timeout: Duration | None = None) -> WorkerReport:
        """`run_until_idle` for an async test. Async tasks run on the test's event loop, so they can
        use its clients and connections."""
        return await self._adrive(partial(self._run_until_idle, timeout))

    def _run_until_idle(self, timeout: Duration | None, loop: LoopOfTest | None) -> WorkerReport:
        timeout = to_seconds("timeout", timeout)
        deadline = None if timeout is None else time.monotonic() + timeout
        reports: list[WorkerReport] = []
        while True:
            reports.append(self._run_worker(deadline, loop))
            if self._is_anything_ready() or self._wait_until_due(deadline):
                continue
            if not self._is_anything_ready():  # a job may have come due between the two checks
                return _sum(reports)

    def advance(self, seconds: Duration) -> WorkerReport:
        """Advance the fake clock, running each job at the exact time it becomes due.

        This includes retries and the runs of schedules. Raises ``TypeError`` unless the app has a
        `FakeClock`, or the store of a Django test, whose clock stops at the first call.
        """
        return self._drive(partial(self._advance, seconds))

    async def aadvance(self, seconds: Duration) -> WorkerReport:
        """`advance` for an async test, like `arun_until_idle`."""
        return await self._adrive(partial(self._advance, seconds))

    def _advance(self, seconds: Duration, loop: LoopOfTest | None) -> WorkerReport:
        self._app._runtime.follow_test_run()
        own = self._app._runtime.clock
        if isinstance(own, StoppableClock) and fake_clock_of(own) is None:
            own.follow(FakeClock(own.now()))
        clock = fake_clock_of(own)
        if clock is None:
            raise TypeError(
                f"advance() moves a FakeClock, and the clock of this app is a "
                f"{type(self._app._runtime.clock).__name__}: make it App(..., clock=FakeClock()), "
                "or use isolated(app) or freeze_time()"
            )
        end = clock.now() + to_seconds("seconds", seconds)
        enqueue_due = Scheduler(self._app).enqueue_due if self._has_scheduler else lambda: None
        reports = []
        while True:
            enqueue_due()
            reports.append(self._run_until_idle(None, loop))
            times = (enqueue_due(), self._next_due_at())  # A job may have added a schedule.
            if self._is_anything_ready():
                continue
            due = min((each for each in times if each is not None), default=math.inf)
            if due > end <= clock.now():
                return _sum(reports)
            clock.advance(max(0.0, min(due, end) - clock.now()))

    @property
    def dead_letters(self) -> list[JobRecord]:
        """The dead letters, oldest first."""
        return list(self._app.dead_letters.list())

    def jobs(self, task: str | Task[..., Any] | None = None) -> list[JobRecord]:
        """Every stored job, or those of one task, oldest first."""
        name = None if task is None else _full_name(self._app, task)
        return self._app.transport.find(JobFilter(task=name, limit=MAX_LISTED_JOBS))

    # -- one worker ----------------------------------------------------------------------------

    def _drive(self, work: Work) -> WorkerReport:
        # A framework such as Django cannot run plain jobs in the thread of an async test.
        has_framework = framework_of(self._app._runtime) is not DEFAULT
        leaves_thread = has_framework and running_loop() is not None
        if self._chooses_pool and (leaves_thread or self._has_async_tasks()):
            return wait_for(self._adrive(work), self._app, self._loop)
        return work(None)

    async def _adrive(self, work: Work) -> WorkerReport:
        """Do the work beside the running loop."""
        loop = await LoopOfTest.current(self._app)
        if self._config.pool == "asyncio" or (self._chooses_pool and self._has_async_tasks()):
            return await asyncio.wrap_future(in_new_thread(partial(work, loop)))
        if loop.in_thread is not None:
            report: WorkerReport = await loop.in_thread(partial(work, None))
            return report
        return await asyncio.wrap_future(in_new_thread(partial(loop.variables.run, work, None)))

    def _loop(self) -> asyncio.AbstractEventLoop:
        """One loop for the whole block, since clients and connections belong to their first."""
        self._loop_thread = self._loop_thread or LoopThread()
        return self._loop_thread.loop

    def _close_loop(self) -> None:
        if self._loop_thread is not None:
            self._loop_thread.close()
            self._loop_thread = None

    def _has_async_tasks(self) -> bool:
        return any(task._taskmq_spec.is_async for task in self._app.tasks)

    def _run_worker(self, deadline: float | None, loop: LoopOfTest | None) -> WorkerReport:
        left = None if deadline is None else max(0.0, deadline - time.monotonic())
        with _transport_of(self._app, self._wrapped_transport()):
            worker = (Worker if loop is None else loop.worker_class())(
                self._app,
                queues=sorted(self._queues()),
                name=f"test-worker-{next(WORKER_NUMBERS)}",
                config=self._config if loop is None else self._config.replace(pool="asyncio"),
            )
            try:
                return worker.run_until_idle(left)
            except WorkerCrashed:
                self.crashes += 1
                return WorkerReport()

    def _wrapped_transport(self) -> Transport:
        wrapped = CrashingTransport(self._app.transport, self._points)
        return wrapped if self._faults is None else FaultyTransport(wrapped, self._faults)

    def _queues(self) -> set[str]:
        """All known queues, so that a test need not list them."""
        declared = {self._config.default_queue, *self._config.queues}
        named = {task.policy.queue for task in self._app.tasks if task.policy.queue}
        return declared | named | {stats.queue for stats in self._app.transport.stats()}

    # -- remaining jobs ------------------------------------------------------------------------

    def _is_anything_ready(self) -> bool:
        """Jobs can remain ready after a crash, or if a task has submitted to a new queue."""
        paused = {each.queue for each in self._app.transport.paused()}
        return any(each.ready and each.queue not in paused for each in self._app.transport.stats())

    def _next_due_at(self) -> float | None:
        queues = dict.fromkeys(self._queues(), 1)
        probe = Reservation(queues=queues, worker="test", lease=self._config.lease, limit=0)
        return self._app.transport.exchange((), probe).next_due_at

    def _wait_until_due(self, deadline: float | None) -> bool:
        """Sleep until the next job is due, if that is before the deadline; return whether it is."""
        clock, due = self._app._runtime.clock, self._next_due_at()
        if deadline is None or due is None or fake_clock_of(clock):
            return False
        before = clock.now()
        if due - before > deadline - time.monotonic():
            return False
        threading.Event().wait(max(0.0, due - before))
        return clock.now() > before  # false if something else has frozen the clock


@contextmanager
def isolated(app: App, *, clock: FakeClock | None = None) -> Iterator[FakeClock]:
    """Give an app an empty memory store and a fake clock for the duration of the block.

    Use it to test an application that is configured for production. The app's real store and its
    settings are not touched, and the app is restored afterwards.

    >>> with isolated(app) as clock, worker_for(app) as w:
    ...     remind.submit("milk", eta=3600)
    ...     w.advance(3600)
    """
    app._runtime.follow_test_run()
    clock = clock or FakeClock()
    before, app._runtime.clock = app._runtime.clock, clock
    try:
        with _transport_of(app, MemoryTransport(clock)), _private_outbox(app):
            yield clock
    finally:
        app._runtime.clock = before


@contextmanager
def eager(app: App) -> Iterator[App]:
    """Run jobs immediately, in the submitting thread, for the duration of the block.

    Equivalent to ``Config(eager=True)``. The app's own store is not touched, and the jobs are
    discarded afterwards.
    """
    app._runtime.follow_test_run()
    clock, runner = app._runtime.clock, app._runtime.eager
    app._runtime.clock = skipping = SkippingClock(clock)
    app._runtime.eager = EagerRunner(app._runtime, skipping)
    try:
        with _transport_of(app, None):
            yield app
    finally:
        app._runtime.clock, app._runtime.eager = clock, runner


def set_eager(app: App, enabled: bool | None = None, *, propagates: bool | None = None) -> None:
    """Change ``Config.eager`` or ``eager_propagates`` until the next call, for a test's setup.

    Unlike `eager`, a job that a task submits runs at once. A change closes the app's store.

    >>> set_eager(app, True, propagates=True)
    """
    app._runtime.follow_test_run()
    config = app.config
    if enabled:
        config = config.replace(eager=True, eager_nested=True, store_results=True)
    elif enabled is not None:
        config = config.replace(eager=False)
    if propagates is not None:
        config = config.replace(eager_propagates=bool(propagates))
    if config != app.config:
        offload = app._runtime.offload
        given = offload.store if offload and not config.payload_store else None
        app._runtime.reconfigure(config, given)


@contextmanager
def _private_outbox(app: App) -> Iterator[None]:
    """Keep the test's jobs apart from the others in the outbox table, so neither is relayed to the
    wrong store."""
    before = app.outbox
    private = make_outbox(app.config, lambda: app.transport, app._runtime.new_id())
    app._runtime.outbox = private
    try:
        yield
    finally:
        app._runtime.outbox = before
        if private is not None:
            private.close()


@contextmanager
def _transport_of(app: App, transport: Transport | None) -> Iterator[None]:
    """Swap an app's store. This bypasses `App.transport`, which would open the real one."""
    before, app._runtime.opened_store = app._runtime.opened_store, transport
    try:
        yield
    finally:
        app._runtime.opened_store = before


def _crash_points(app: App, crash_at: CrashAt) -> CrashPoints:
    return {
        _full_name(app, task): {when} if isinstance(when, int) else frozenset(when)
        for task, when in crash_at.items()
    }


def _full_name(app: App, task: str | Task[..., Any]) -> str:
    """Resolve a task, its full name or the last part of its name to the full name."""
    if isinstance(task, Task):
        return task.name
    try:
        return app.tasks.resolve(task).name
    except UnknownTask as error:
        raise ConfigError(str(error)) from None


def _sum(reports: Iterable[WorkerReport]) -> WorkerReport:
    total: Counter[str] = Counter()
    for report in reports:
        total.update(asdict(report))
    return WorkerReport(**total)
