"""The `Pool` protocol, its optional parts, and the settings that a pool gets."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from taskmq.errors import ConfigError
from taskmq.execution.batches import BatchOutcome
from taskmq.execution.executor import Executor, Outcome, internal_error_outcome, run_one
from taskmq.execution.interruption import interrupted_settlement
from taskmq.transport import Delivery

from .thread_budget import ThreadBudget

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.config import Config
    from taskmq.hooks import WorkerHook
    from taskmq.transport.documents.job_logs import LogLine

__all__ = [
    "AnnouncesShutdown",
    "CanBlock",
    "ChildRunner",
    "Done",
    "Execute",
    "InProcess",
    "LimitsThreads",
    "Pool",
    "ReportsLater",
    "RunningJob",
    "Setting",
    "SharesLeases",
    "Suspendable",
    "internal_error_outcome",
    "run_one",
    "was_interrupted",
]


Execute = Callable[[Delivery], Outcome]
"""Runs one delivery to completion, in any thread. Raises only ``KeyboardInterrupt``."""

Done = Callable[[Outcome], None]
"""Receives an outcome. Called in the thread that ran the delivery."""


@dataclass(frozen=True, slots=True)
class Setting:
    """The app, configuration and hooks that a pool needs to run jobs.

    ``executor`` runs them in this process.
    """

    runtime: Runtime
    config: Config
    worker: str
    hooks: Sequence[WorkerHook] = ()
    executor: Executor | None = None
    is_stopping: Callable[[], bool] = field(default=lambda: False)
    """Whether the worker has been asked to stop. Thread-safe."""
    keep_log: Callable[[Delivery, LogLine], None] | None = None
    """Takes the lines that jobs log in child processes, if logs are kept."""
    on_job_start: Callable[[str], None] | None = None
    """Takes the task's name when a job starts in a child process."""
    fail: Callable[[Exception], None] = field(default=lambda error: None)
    """Stops the worker gracefully, and then makes it raise the error. Thread-safe."""


class RunningJob(Protocol):
    """The part of a `taskmq.TaskContext` that the worker uses to monitor a running job."""

    started_at: float
    """Epoch seconds."""
    is_reclaimed: bool
    """Set it before ``cancelled``."""

    @property
    def delivery(self) -> Delivery: ...

    @property
    def task(self) -> str: ...

    @property
    def cancelled(self) -> bool:
        """Setting it notifies the task."""

    @cancelled.setter
    def cancelled(self, value: bool) -> None: ...


class Pool(Protocol):
    """Slots that run deliveries in the order in which they were submitted.

    A delivery is *unstarted* from `submit` until it starts. Regardless of timing, each delivery is
    either started or returned by `withdraw`, never both.

    One thread owns the pool and calls its methods. Other threads may also call `unstarted`,
    `withdraw` and `submit`.
    """

    runs_coroutines: bool
    """Whether the body of a task may be ``async def``."""

    inline: bool
    """Whether jobs run inside `turn`, in the owner's thread."""

    has_children: bool
    """Whether jobs run in child processes, which can be killed and run the child hooks."""

    @property
    def remote(self) -> Mapping[str, RunningJob] | None:
        """The running jobs by id; ``None`` if the executor tracks them all."""

    @property
    def slots(self) -> int:
        """The number of jobs that can run at once."""

    @property
    def children(self) -> tuple[int, ...]:
        """The process ids of the children that run jobs, if there are any."""

    def prepare(self) -> None:
        """Do any setup that must precede the worker's threads. Raises `ConfigError`."""

    def start(self, execute: Execute, done: Done) -> None:
        """Start the pool. It passes each delivery to ``execute`` and its outcome to ``done``,
        exactly once.
        """

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        """Queue deliveries behind those already submitted."""

    def unstarted(self) -> int:
        """A snapshot of the number of deliveries waiting for a slot."""

    def withdraw(self) -> list[Delivery]:
        """Remove and return all unstarted deliveries, in order. They will not start."""

    def turn(self) -> None:
        """Lend the calling thread to the pool, which returns it when outcomes are ready."""

    def abort(self) -> list[Delivery]:
        """Interrupt running jobs, if the pool can, and give them `UNWIND_GRACE` to end. Return the
        deliveries of those that were stopped; ``done`` is not called for them.
        """

    def terminate(self, job_id: str) -> None:
        """Kill a running job, if the pool can. Its outcome is a `taskmq.transport.Revoke`."""

    def resize(self, slots: int) -> None:
        """Set the number of slots. Surplus slots finish their running jobs first. Raises
        `ConfigError` if the pool has a fixed size.
        """

    def stop(self, timeout: float) -> bool:
        """Start no more jobs, and wait up to ``timeout`` real seconds for the running ones.

        Returns false if a job is still running. That job continues, and its outcome still goes to
        ``done``.
        """


class ChildRunner(Protocol):
    """Runs some of the jobs of a threads or asyncio pool in child processes."""

    def takes(self, delivery: Delivery) -> bool:
        """Whether the job is for `run`. Ask only if its envelope has `TIME_LIMIT_MARKER`."""

    def run(self, delivery: Delivery) -> None:
        """Block until the job needs its slot no longer. The runner reports the outcome itself."""


@runtime_checkable
class AnnouncesShutdown(Protocol):
    """A pool whose jobs cannot see for themselves that the worker is stopping."""

    def announce_shutdown(self) -> None:
        """Make `taskmq.TaskContext.is_stopping` true for running jobs."""


@runtime_checkable
class CanBlock(Protocol):
    """A pool whose jobs share an event loop, so that one job can block all of them."""

    def blocked_for(self) -> float:
        """Seconds since a ping that the loop has not answered. Sends one if there is none, so call
        it regularly, from any thread, once the pool has started."""


@runtime_checkable
class LimitsThreads(Protocol):
    """A pool that may have fewer threads for plain jobs than slots."""

    thread_budget: ThreadBudget | None
    """Set if it has. Submit only the deliveries that fit."""


@runtime_checkable
class SharesLeases(Protocol):
    """A pool whose jobs cannot see for themselves how long their leases last."""

    def share_leases(self) -> None:
        """Pass a renewal on to the running jobs. Thread-safe."""


@runtime_checkable
class Suspendable(Protocol):
    """A pool that can free the memory of its child processes while it has no jobs."""

    @property
    def is_suspended(self) -> bool: ...

    def suspend(self) -> None:
        """End the children after their running jobs. The next job or resize starts new ones."""


@runtime_checkable
class ReportsLater(Protocol):
    """A pool that learns of a job's start and end from another process."""

    def sync(self) -> None:
        """Wait until the starts and ends that were reported so far are recorded."""


def was_interrupted(outcome: Outcome) -> bool:
    """Whether a job, or every job of a batch, was stopped before it had an outcome of its own."""
    jobs = outcome.jobs if isinstance(outcome, BatchOutcome) else [outcome]
    return all(job.settlement == interrupted_settlement(job.settlement.delivery) for job in jobs)


class InProcess:
    """Defaults for pools that run jobs in the worker's own process and have a fixed size."""

    has_children = False
    remote = None
    children: tuple[int, ...] = ()

    def prepare(self) -> None:
        """No setup is needed."""

    def abort(self) -> list[Delivery]:
        return []  # a running thread cannot be killed

    def terminate(self, job_id: str) -> None:
        """Do nothing: the task is only notified, as for any revocation."""

    def resize(self, slots: int) -> None:
        raise ConfigError("this pool has a fixed number of slots: use 'processes' or a green pool")
