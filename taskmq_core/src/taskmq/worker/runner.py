"""The public `Worker` class: run, control and stop a worker."""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any

from taskmq.app import App
from taskmq.base.durations import Duration
from taskmq.base.stall_detection import STUCK_AFTER
from taskmq.base.threads.supervision import supervising
from taskmq.base.units import to_seconds
from taskmq.base.validation import limits_in_order
from taskmq.base.worker_names import unique_name
from taskmq.client.extension_points import RUN_HOOKS, SCHEDULER
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.events import WorkerStarted, WorkerStopped
from taskmq.hooks import WorkerHook, WorkerReport, call_start_hooks, check_hook, hooks_of
from taskmq.jobs.limits import Rate, check_rate, rate_of
from taskmq.pools import Pool, RunningJob, Setting, make_default_pool, make_pool
from taskmq.pools.base import ReportsLater, Suspendable
from taskmq.pools.child_programs import check_not_loading
from taskmq.transport import Delivery, Settlement

from .inbox import Inbox
from .monitoring.health import Health
from .session import Session

__all__ = ["Worker"]

logger = logging.getLogger("taskmq.worker")


class Worker:
    """Runs the jobs of one app.

    >>> from taskmq.worker.signals import handle_signals
    >>> worker = Worker(app, queues=["email"])
    >>> with handle_signals(worker):
    ...     report = worker.run()

    ``queues`` defaults to `App.queues`, all queues that the app knows. Concurrency, pool, prefetch,
    lease, heartbeat and shutdown timeout come from ``config``, which defaults to the app's. A
    worker may run several times, one run at a time (``RuntimeError`` otherwise). ``start_retries``
    is the number of retries if the store is unavailable at startup; ``None`` retries until the
    worker is stopped. `run` also runs the schedules, unless ``scheduler`` is false.

    Guarantees: every reserved job is settled, released, or redelivered when its lease expires. No
    outcome is reported before the store has it. After startup, only a damaged store
    (`StoreCorrupt`, `SchemaMismatch`) or a child that cannot start stops a worker; an unreachable
    store does not.
    """

    def __init__(
        self,
        app: App,
        *,
        queues: Sequence[str] | None = None,
        name: str | None = None,
        hook: WorkerHook | None = None,
        config: Config | None = None,
        start_retries: int | None = 0,
        scheduler: bool = True,
    ) -> None:
        self._has_scheduler = scheduler
        self._start_retries = start_retries
        self.app = app
        self.config = config or app.config
        self._chooses_pool = not self.config.names_pool
        self._is_command = False  # the command line sets it
        if self.config.encryption_keys not in ((), app.config.encryption_keys):
            raise ConfigError("a worker uses its app's encryption_keys: set them in App(Config())")
        self.name = name or unique_name(socket.gethostname())
        self.queues = tuple(
            dict.fromkeys(
                app._runtime.front_end.default_worker_queues() if queues is None else queues
            )
        )
        if not self.queues or not all(self.queues):
            raise ConfigError(
                f"a worker needs at least one queue, and names must not be empty; got {queues!r}"
            )
        self.started_at = 0.0
        """Epoch seconds; 0 before the first run."""
        self.interrupted: Sequence[Delivery] = ()
        """The deliveries that the last shutdown stopped in the middle of their run."""
        self.still_leased: Sequence[Delivery] = ()
        """The running deliveries that `hand_over` has not released."""
        self._hook = hook or WorkerHook()
        check_hook(self._hook)
        self._run_hooks: list[WorkerHook] = []  # such as the metrics server, during a run
        self._inbox = Inbox()
        self._session: Session | None = None  # the last one, if it left jobs running
        self._processed = 0
        self._stuck_after = STUCK_AFTER  # for `taskmq ping`; the command line sets it
        self._run_lock = threading.Lock()  # held while it runs

    # -- running -----------------------------------------------------------------------------

    def run(self) -> WorkerReport:
        """Run jobs until the worker is stopped. Blocks.

        Jobs are reserved and settled in the calling thread; lease renewals and heartbeats use
        another.

        Raises `ConfigError` if the pool cannot run a task or a start hook fails, and
        `TransportError` if the store cannot be opened. No job was reserved then, unless the hook
        failed in a later child process: the worker first stops as `stop` describes.
        """
        return _last(self._run_in_stages())

    def run_until_idle(self, timeout: Duration | None = None) -> WorkerReport:
        """Run until no job is ready or running. For tests and batch runs.

        Maintenance runs at least once, for expired leases and for expired or long-parked jobs of
        every queue. Jobs that are due later are not waited for, and schedules do not run. Unless a
        pool is named, jobs run in this process, where a ``timeout`` does not stop a plain task.

        Raises ``TimeoutError`` after ``timeout`` real seconds, and the errors of `run`.
        """
        timeout = to_seconds("timeout", timeout)
        deadline = None if timeout is None else time.monotonic() + timeout
        return _last(self._run_in_stages(until_idle=True, deadline=deadline))

    def stop(self, within: Duration | None = None) -> None:
        """Request a graceful shutdown and return immediately.

        The worker stops reserving and releases unstarted jobs. Running jobs get
        ``shutdown_timeout`` seconds to finish, or ``within`` seconds from now.

        Safe to call repeatedly, from any thread or signal handler. The earliest deadline
        applies.
        """
        if within is not None:
            self._inbox.stop_within = to_seconds("within", within)
        self._inbox.stop = True
        self._inbox.wake()

    def stop_now(self) -> None:
        """Request a shutdown that does not wait for running jobs, and return immediately.

        Those jobs are redelivered when their leases expire. The solo pool finishes its running
        job first. Safe to call wherever `stop` is.
        """
        self._inbox.stop_now = True
        self.stop()

    @property
    def stopping(self) -> bool:
        """Whether `stop` or `stop_now` was called."""
        return self._inbox.stop

    def wake(self) -> None:
        """Check the store and the clock now. Needed only after a test moves the clock."""
        self._inbox.wake()

    def grow(self, slots: int = 1) -> int:
        """Add ``slots`` slots and return the new total. Thread-safe.

        Raises `ConfigError` if the pool has a fixed size, and ``RuntimeError`` if the worker is
        not running.
        """
        return self._resize(slots)

    def shrink(self, slots: int = 1) -> int:
        """Remove ``slots`` slots once their jobs finish, and return the new total.

        Raises `ConfigError` if no slot would remain, and the errors of `grow`.
        """
        return self._resize(-slots)

    def restart_pool(self) -> None:
        """Replace the pool's child processes, if it has any. Running jobs finish first."""
        restart = getattr(self._session and self._session.pool, "restart", None)
        if restart is not None:
            restart()

    def suspend_pool(self) -> None:
        """End the pool's child processes after their running jobs. The worker keeps its slots, and
        the next job or resize starts new children. Thread-safe.

        Raises `ConfigError` unless the worker is running with the processes pool.
        """
        pool = self._session and self._session.pool
        if not isinstance(pool, Suspendable):
            raise ConfigError(f"worker {self.name} has no child processes to end")
        pool.suspend()

    @property
    def is_pool_suspended(self) -> bool:
        """Whether no job has arrived since `suspend_pool`."""
        pool = self._session and self._session.pool
        return isinstance(pool, Suspendable) and pool.is_suspended

    def _resize(self, by: int) -> int:
        session = self._session
        if session is None:
            raise RuntimeError(
                f"worker {self.name} is not running: set concurrency in its configuration instead"
            )
        session.resize(session.pool.slots + by)
        return session.pool.slots

    def consume(self, queues: Sequence[str]) -> None:
        """Replace the queues that the worker consumes. Thread-safe.

        Unstarted jobs of other queues are released. A running worker accepts an empty list.
        Raises `ConfigError` for an empty queue name.
        """
        names = tuple(dict.fromkeys(queues))
        session = self._session
        if not all(names) or not (names or session):
            raise ConfigError(
                f"a worker needs at least one queue, and names must not be empty; got {queues!r}"
            )
        self.queues = names
        if session is not None:
            session.consume(names)

    def limit(self, task: str, rate: str | Rate | None) -> None:
        """Set a task's rate limit in this worker until it stops; ``None`` removes it.

        Fleet-wide limits are unaffected. Thread-safe. Raises `ConfigError` for an invalid rate,
        and ``RuntimeError`` if the worker is not running.
        """
        session = self._session
        if session is None:
            raise RuntimeError(
                f"worker {self.name} is not running: set the rate on the task instead"
            )
        if rate is not None:
            check_rate("rate", rate)
        session.limit(task, None if rate is None else rate_of(rate))

    def limit_time(
        self, task: str, timeout: Duration | None = None, hard_timeout: Duration | None = None
    ) -> None:
        """Set a task's default time limits in this worker until it stops.

        A job's own limits take precedence. Thread-safe. Raises `ConfigError` if the limits
        conflict, and ``RuntimeError`` if the worker is not running.
        """
        session = self._session
        if session is None:
            raise RuntimeError(
                f"worker {self.name} is not running: set the time limits on the task instead"
            )
        timeout = to_seconds("timeout", timeout)
        hard_timeout = to_seconds("hard_timeout", hard_timeout)
        limits_in_order(timeout, hard_timeout)
        session.fetcher.time_limits.set_defaults(task, (timeout, hard_timeout))

    def settle(self, settlements: Sequence[Settlement]) -> None:
        """Settle deliveries that a hook has taken (`WorkerHook.take`).

        Returns immediately and triggers an exchange with the store. Settlements whose lease was
        lost are discarded. Thread-safe.
        """
        self._inbox.settle(settlements)

    def start(self, deliveries: Sequence[Delivery]) -> None:
        """Submit deliveries that a hook has taken to the pool, behind waiting jobs. Thread-safe."""
        self._inbox.start(deliveries)

    # -- from other threads ------------------------------------------------------------------

    def health(self, stuck_after: Duration = STUCK_AFTER) -> Health:
        """Return liveness and readiness without calling the store. Thread-safe.

        The worker is not live if one step of its loop takes more than ``stuck_after`` seconds.
        Time spent in the store does not count, nor time in a task unless it blocks the event loop.
        """
        session = self._session
        if session is None:
            return Health(live=True, ready=False, status="not running")
        return session.health(to_seconds("stuck_after", stuck_after))

    def _throttled_queues(self) -> list[str]:
        session = self._session
        return [] if session is None else session.throttled_queues()

    def _stall(self, after: float) -> str:
        """Describe a loop that has not moved for ``after`` seconds; empty if it runs."""
        session = self._session
        return "" if session is None else session.loop.stall_detector.confirmed_stall(after)

    def _catch_up(self, timeout: float) -> None:
        """Wait until the worker has taken the jobs stored so far, as far as it has room."""
        session = self._session
        if session is not None and not (session.pool.inline and session.running()):
            self._inbox.wait_for_round(timeout)

    def blocked_for(self) -> float:
        """Seconds that the loop's current call to the store has taken; 0 outside one."""
        session = self._session
        return 0.0 if session is None else session.loop.stall_detector.in_store_for()

    def in_flight(self) -> list[Delivery]:
        """The deliveries held now: running, waiting for a slot, or about to be settled."""
        session = self._session
        return [] if session is None else session.keeper.held()

    def running(self) -> list[RunningJob]:
        """The jobs running now, in no particular order. Thread-safe."""
        session = self._session
        return [] if session is None else session.running()

    def sync_pool(self) -> None:
        """Bring `running` and `WorkerHook.on_job_start` up to date with the pool's children. They
        can otherwise lag behind by a thread switch. Thread-safe, but not in a signal handler."""
        pool = self._session and self._session.pool
        if isinstance(pool, ReportsLater):
            pool.sync()

    def processed(self) -> int:
        """The number of jobs run in the current or last run, with any outcome. Thread-safe."""
        session = self._session
        return self._processed if session is None else session.fetcher.counts.processed

    def children(self) -> tuple[int, ...]:
        """The process ids of the pool's child processes, if it has any. Thread-safe."""
        session = self._session
        return () if session is None else session.pool.children

    def hand_over(self) -> int:
        """Release running jobs for immediate redelivery, and return their number.

        Call it only just before ``os._exit``: until the process exits, a job may run in two
        places. Call it after `run` returns, or from another thread if a job is blocking the
        loop. Jobs that have finished are settled. Running jobs with a concurrency key keep their
        leases, or another job could start beside them; they are listed in `still_leased`.

        Raises `TransportError`, in which case the leases stay in force.
        """
        return len(self._hand_over())

    def _hand_over(self) -> set[str]:
        session, self._session = self._session, None
        if session is None:
            return set()
        released = session.hand_over()
        self.still_leased = session.still_leased
        return released

    # -- one run -----------------------------------------------------------------------------

    def _run_in_stages(
        self, *, until_idle: bool = False, deadline: float | None = None
    ) -> Iterator[WorkerReport | None]:
        """One run, which pauses so that a front end can start and stop its own parts in between.

        It yields when the pool has started, when a shutdown has begun, and then the report. After
        that it raises the error that has stopped the worker, if any.
        """
        check_not_loading()
        is_service = not until_idle
        if not self._run_lock.acquire(blocking=False):
            raise RuntimeError(f"worker {self.name} is already running; create another Worker")
        try:
            with ExitStack() as stack:
                stack.enter_context(supervising(self._inbox.fail))
                self.app.load()
                if self._chooses_pool:
                    is_async = any(task._taskmq_spec.is_async for task in self.app.tasks)
                    self.config = self.config.replace(pool="asyncio" if is_async else "threads")
                created = [create(self.config, stack) for create in RUN_HOOKS]
                if is_service and self._has_scheduler:
                    created.append(SCHEDULER[0](self.app, stack))
                self._run_hooks = [hook for hook in created if hook is not None]
                session = self._create_session(is_service or self._is_command)
                yield from self._run_session(session, until_idle, deadline)
        finally:
            self._run_hooks = []
            self._run_lock.release()

    def _create_session(self, may_start_children: bool) -> Session:
        is_mixed = self._chooses_pool and may_start_children
        return Session(
            self.app._runtime,
            self.config,
            name=self.name,
            queues=self.queues,
            inbox=self._inbox,
            on_deliveries=self._refused_by_hooks if self._is_overridden("on_deliveries") else None,
            on_job_start=self._start_listener(),
            on_settled=self._listener("on_settled"),
            on_dropped=self._listener("on_dropped"),
            on_leaving=self._on_leaving if self._is_overridden("on_leaving") else None,
            on_outcomes=self._listener("on_outcomes"),
            on_leases_lost=self._listener("on_leases_lost"),
            take=self._offer_to_hooks if self._hooks_that_take else None,
            most_taken=max((hook.most_taken for hook in self._hooks_that_take), default=0),
            hooks=self._hooks(),
            stuck_after=self._stuck_after,
            pools=make_default_pool if is_mixed else self._make_pool,
        )

    def _run_session(
        self, session: Session, until_idle: bool, deadline: float | None
    ) -> Iterator[WorkerReport | None]:
        self._session = session
        self.started_at, began = self.app._runtime.clock.now(), time.monotonic()
        try:
            call_start_hooks(self._hooks(), "on_start", self)
            session.start(self._start_retries)
            yield None
            self._announce(session)
            if until_idle:
                session.run_until_idle(deadline)
            else:
                session.loop.run(drain=False)
                yield None
                session.loop.run()
            abandoned = session.end()
        except BaseException:
            self._session = None
            session.crash()
            raise
        finally:
            failure, self._inbox = self._inbox.failure, Inbox()  # a later stop is for the next run
        self._processed = session.fetcher.counts.processed
        self.interrupted = session.loop.interrupted
        if not abandoned:
            self._session = None
        report = session.fetcher.counts.report(
            seconds=time.monotonic() - began,
            abandoned=abandoned,
            interrupted=len(self.interrupted),
        )
        self._report_stop(report)
        yield report
        if failure is not None:
            raise failure

    def _make_pool(self, kind: str, slots: int, setting: Setting) -> Pool:
        return make_pool(kind, slots, setting)

    def _announce(self, session: Session) -> None:
        for queue in self.queues:
            if (
                self.app._runtime.front_end.explains_mistakes
                and "*" in queue
                and queue not in self.app.queues()
            ):
                logger.warning(
                    "the queue name %r is not a pattern: only a queue with exactly this name is "
                    "consumed. To share workers between tenants, use one queue and fair_key",
                    queue,
                )
        logger.info(
            "%s ready: queues %s, pool %s, concurrency %d",
            self.name,
            ", ".join(self.queues),
            self.config.pool,
            session.pool.slots,
        )
        if self.app._runtime.emitter.active:
            self.app._runtime.emitter.emit(
                WorkerStarted(
                    at=self.started_at,
                    worker=self.name,
                    queues=self.queues,
                    pool=self.config.pool,
                    concurrency=session.pool.slots,
                )
            )
        self._call_hooks("on_ready")
        self.app._runtime.detect_sentry()  # this process logs the failures that its children report

    def _report_stop(self, report: WorkerReport) -> None:
        if report.abandoned:
            logger.warning("%s leaves %d jobs running", self.name, report.abandoned)
        logger.info("%s stopped: %s", self.name, report)
        if self.app._runtime.emitter.active:
            self.app._runtime.emitter.emit(
                WorkerStopped(
                    at=self.app._runtime.clock.now(),
                    worker=self.name,
                    processed=report.processed,
                    released=report.released,
                )
            )
        self._call_hooks("on_stop", report)

    def _listener(self, name: str) -> Callable[[Sequence[Any]], None] | None:
        """A callback for this hook method, or ``None`` if no hook overrides it."""

        def call_hooks(batch: Sequence[Any]) -> None:
            self._call_hooks(name, batch)

        return call_hooks if self._is_overridden(name) else None

    def _start_listener(self) -> Callable[[str], None] | None:
        """Like `_listener`, but it runs for every job, so the hooks are looked up only once."""
        default = WorkerHook.on_job_start
        hooks = [hook for hook in self._hooks() if type(hook).on_job_start is not default]

        def call_hooks(task: str) -> None:
            for hook in hooks:
                try:
                    hook.on_job_start(task)
                except Exception:
                    logger.exception("on_job_start of the worker hook failed")

        return call_hooks if hooks else None

    def _is_overridden(self, name: str) -> bool:
        default = getattr(WorkerHook, name)
        return any(getattr(type(hook), name) is not default for hook in self._hooks())

    def _on_leaving(self) -> None:
        self._call_hooks("on_leaving")

    def _refused_by_hooks(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """The deliveries that a hook refuses to start."""
        results = self._call_hooks("on_deliveries", deliveries)
        return [delivery for result in results for delivery in result or ()]

    @property
    def _hooks_that_take(self) -> list[WorkerHook]:
        return [hook for hook in self._hooks() if type(hook).take is not WorkerHook.take]

    def _offer_to_hooks(self, deliveries: Sequence[Delivery]) -> list[Delivery]:
        """Offer deliveries to the hooks and return those taken."""
        return [each for result in self._call_hooks("take", deliveries) for each in result or ()]

    def _hooks(self) -> list[WorkerHook]:
        return [*hooks_of(self.app), *self._run_hooks, self._hook]

    def _call_hooks(self, name: str, *arguments: object) -> list[Any]:
        results = []
        for hook in self._hooks():
            try:
                results.append(getattr(hook, name)(self, *arguments))
            except Exception:
                logger.exception("%s of the worker hook failed", name)
        return results


def _last(stages: Iterator[WorkerReport | None]) -> WorkerReport:
    """Run all stages, and return the report."""
    (report,) = [each for each in stages if each is not None]
    return report
