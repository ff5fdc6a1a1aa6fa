"""`WorkerHook`: callbacks for the lifecycle of a worker."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, TypeAlias

from .base.introspection.overrides import check_signatures
from .errors import ConfigError
from .jobs.deliveries import Outcome
from .records import Dropped
from .transport import Delivery, Settlement

if TYPE_CHECKING:
    from .app import App

__all__ = [
    "MOST_HELD",
    "PROCESS_HOOKS",
    "WorkerHook",
    "WorkerReport",
    "call_hooks",
    "call_start_hooks",
    "check_hook",
    "hooks_of",
]

# Naming the class would put the worker and its pools into an import cycle with `App`. An override
# can still annotate its parameter with it.
Worker: TypeAlias = Any
"""A `taskmq.worker.Worker`."""

MOST_HELD = 256
"""The default maximum number of deliveries that a worker holds."""


@dataclass(frozen=True, slots=True)
class WorkerReport:
    """Counts of the settlements that the store accepted during one run of a worker.

    ``processed`` jobs ran, with any outcome. ``released`` jobs were returned unstarted.
    ``interrupted`` jobs were stopped at the shutdown timeout and returned to run again.
    ``abandoned`` jobs are still running in a pool that cannot stop them; they are redelivered
    when their leases expire, or after `Worker.hand_over`.
    """

    processed: int = 0
    succeeded: int = 0
    failed: int = 0
    retried: int = 0
    released: int = 0
    seconds: float = 0.0
    abandoned: int = 0
    interrupted: int = 0

    def __str__(self) -> str:
        """``3 jobs in 0.5 s: 2 succeeded, 1 failed``"""
        counts = {
            "succeeded": self.succeeded,
            "failed": self.failed,
            "to be retried": self.retried,
            "released unstarted": self.released,
            "interrupted, to run again": self.interrupted,
            "left running, to run again": self.abandoned,
        }
        summary = ", ".join(f"{count:,} {name}" for name, count in counts.items() if count)
        jobs = "job" if self.processed == 1 else "jobs"
        return f"{self.processed:,} {jobs} in {self.seconds:.1f} s" + (
            f": {summary}" if summary else ""
        )


class WorkerHook:
    """Callbacks for a worker's lifecycle. Override the methods that you need, and register an
    instance with `App.add_hook`. To open a client in each process, use `on_child_start`.

    >>> class Banner(WorkerHook):
    ...     def on_ready(self, worker: Worker) -> None:
    ...         print(f"{worker.name} ready.")
    >>> app.add_hook(Banner())

    Methods that take the worker run in the thread that calls `Worker.run`. A slow hook delays the
    worker, but not running jobs or lease renewal. A hook's exception is logged and ignored, except
    while a process starts: one in `configure_logging`, `validate`, `on_start`, `before_fork`,
    `on_child_start` or `lifespan` stops the worker.
    """

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for name in vars(WorkerHook):
            if inspect.iscoroutinefunction(getattr(cls, name, None)):
                raise ConfigError(
                    f"{cls.__name__}.{name} is async, but workers do not await a hook's methods. "
                    "Make it a plain method, or open async resources in lifespan, which returns an "
                    "async context manager"
                )

    most_taken: int = MOST_HELD
    """The maximum number of deliveries that the hook holds (see `take`). Reserving pauses at this
    limit."""

    def configure_logging(self, level: int) -> bool:
        """Return true after setting up logging, so that taskmq adds no handler and sets no level.

        Called by ``taskmq worker`` and ``taskmq beat`` with their ``--log-level``, and in each
        child process that is not a fork of the worker.
        """
        return False

    def on_logging_configured(self, level: int) -> None:
        """taskmq has set up logging, because no `configure_logging` has."""

    def validate(self, app: App) -> None:
        """Called first, with all tasks loaded. Raise `ConfigError` to refuse to start."""

    def lifespan(self, app: App) -> AbstractAsyncContextManager[object] | None:
        """Return an async context manager that stays open while a process runs jobs, or ``None``.

        It is entered after `on_child_start`: on the loop of the asyncio pool, or else on a loop in
        a background thread. If entering fails, the worker raises `ConfigError` and runs no job.
        """
        return None

    def child_objects(self) -> Sequence[object]:
        """Module-level objects whose modules add this hook to the app. The children of a `Worker`
        that a program starts import these modules as well as the app's."""
        return ()

    def on_start(self, worker: Worker) -> None:
        """The configuration is valid; the worker has not registered or started its pool yet."""

    def on_ready(self, worker: Worker) -> None:
        """The worker is registered, its pool is running, and it is about to reserve jobs."""

    def on_scheduler_start(self, app: App) -> None:
        """A scheduler is about to start, in ``taskmq beat`` or in ``taskmq worker``."""

    def on_deliveries(
        self, worker: Worker, deliveries: Sequence[Delivery]
    ) -> Collection[Delivery] | None:
        """Called with newly reserved deliveries, in start order.

        Return the deliveries to drop: their jobs are revoked and reported to `on_dropped`. Return
        ``None`` to start them all.
        """

    def take(self, worker: Worker, deliveries: Sequence[Delivery]) -> Collection[Delivery] | None:
        """Called with newly reserved deliveries, after `on_deliveries`.

        Return the deliveries that the hook takes over. They use no slot, and the worker renews
        their leases. Settle each with `Worker.settle`, or run it with `Worker.start`. Any that
        remain when the worker stops are released; `on_leaving` announces the stop.
        """

    def on_leaving(self, worker: Worker) -> None:
        """The worker was asked to stop. It stops reserving, and waits up to ``shutdown_timeout``
        for running and taken jobs."""

    def on_job_start(self, task: str) -> None:
        """A job of this task has started. Called in the job's thread or, if it runs in a child, in
        the thread that reads the children's reports. It must not block or call the worker."""

    def on_outcomes(self, worker: Worker, outcomes: Sequence[Outcome]) -> None:
        """The pool has finished these deliveries. Each outcome has a ``settlement``, which is not
        stored yet, and a ``runtime`` in seconds, which is 0 if the task did not run."""

    def on_leases_lost(self, worker: Worker, deliveries: Sequence[Delivery]) -> None:
        """The store refused to settle these deliveries, because their leases were lost."""

    def on_settled(self, worker: Worker, settlements: Sequence[Settlement]) -> None:
        """The store has accepted these settlements of jobs that ran."""

    def on_dropped(self, worker: Worker, dropped: Sequence[Dropped]) -> None:
        """These jobs ended without an attempt. Of the task hooks, only ``on_failure`` can follow.

        Called once per job, after the store has recorded it, in the worker that ended the job or
        whose maintenance did (for any queue). ``reason`` is ``expired``, ``revoked`` (while it
        waited for a slot, or after its worker was lost), or a dead-letter reason such as
        ``worker_lost``, ``unknown_task`` or ``malformed``. ``task`` is empty if unknown. Jobs
        revoked before a worker reserved them are not reported.
        """

    def before_fork(self, app: App) -> None:
        """Called once before each child of the processes pool is created, in the process that the
        child is copied from. With ``spawn``, which copies nothing, a named pool calls it in the
        worker.

        Close connections that must not be shared.
        """

    def on_child_message(self, delivery: Delivery, message: bytes) -> None:
        """A job in a child has called ``app.send_to_worker(message)``. Called in a background
        thread of the worker, before the job is settled."""

    def on_soft_timeout(self, delivery: Delivery, seconds: float) -> None:
        """A job in a child has reached its ``timeout``. Called in the same thread as
        `on_child_message`."""

    def on_child_start(self, app: App) -> None:
        """Called before the first job in each process that runs jobs: in every child, and in the
        worker unless its pool is ``processes``. It runs in the job thread if there is only one.

        Open per-process resources here. Children started by ``forkserver`` or ``spawn`` call only
        the app's hooks (`App.add_hook`), not the worker's own hook.
        """

    def on_child_stop(self, app: App) -> None:
        """The counterpart of `on_child_start`, on a clean exit. Not called after a kill or a
        crash."""

    def on_stop(self, worker: Worker, report: WorkerReport) -> None:
        """Called last: every job is settled, released or abandoned, and the pool has stopped."""


PROCESS_HOOKS: list[WorkerHook] = []
"""Hooks for every app of this process, for modules that cannot import an app."""


def check_hook(hook: WorkerHook) -> None:
    """Raises `ConfigError` unless a worker can call each method of ``hook``."""
    given: object = hook
    if not isinstance(given, WorkerHook):
        raise ConfigError(f"a hook must be an instance of a WorkerHook subclass, got {given!r}")
    names = [name for name, each in vars(WorkerHook).items() if inspect.isfunction(each)]
    check_signatures(hook, WorkerHook, names, type(hook).__name__)


def hooks_of(app: App) -> list[WorkerHook]:
    """The hooks that apply to an app, in the order in which they are called."""
    return [*PROCESS_HOOKS, *app._runtime.hooks]


def call_hooks(hooks: Iterable[WorkerHook], call: Callable[[WorkerHook], object]) -> None:
    """Call a method of each hook. An exception is logged."""
    for hook in hooks:
        try:
            call(hook)
        except Exception:
            logging.getLogger("taskmq.worker").exception("%s failed", type(hook).__name__)


def call_start_hooks(
    hooks: Iterable[WorkerHook],
    name: Literal["on_start", "before_fork", "on_child_start"],
    argument: object,
) -> None:
    """Call a method that prepares a process for jobs. Raises `ConfigError` at the first failure."""
    for hook in hooks:
        try:
            getattr(hook, name)(argument)
        except (Exception, SystemExit) as error:
            failed = f"{type(hook).__name__}.{name} failed"
            logging.getLogger("taskmq.worker").exception("%s", failed)
            raise ConfigError(f"{failed}: {type(error).__name__}: {error}") from error
