"""The `Pool` protocol, and helpers that all pools share."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol

from taskmq.errors import ConfigError
from taskmq.execution.executor import Executor, Outcome
from taskmq.transport import Delivery, Nack

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.config import Config
    from taskmq.hooks import WorkerHook

__all__ = [
    "Done",
    "Execute",
    "InProcess",
    "Pool",
    "RunningJob",
    "Setting",
    "internal_error_outcome",
    "run_one",
]

logger = logging.getLogger("taskmq.pools")

Execute = Callable[[Delivery], Outcome]
"""Runs one delivery to its end. Raises nothing but ``KeyboardInterrupt``; callable from any
thread."""

Done = Callable[[Outcome], None]
"""Takes an outcome. Called in whatever thread the delivery ran in."""


@dataclass(frozen=True, slots=True)
class Setting:
    """The app, configuration and hooks that a pool needs to run jobs.

    ``executor`` runs them in this process.
    """

    app: App
    config: Config
    worker: str
    hooks: Sequence[WorkerHook] = ()
    executor: Executor | None = None
    is_stopping: Callable[[], bool] = field(default=lambda: False)
    """Whether the worker has been asked to stop. Thread-safe."""


class RunningJob(Protocol):
    """The part of a `taskmq.TaskContext` that the worker uses to monitor a running job."""

    started_at: float
    """Epoch seconds."""
    lease_lost: bool
    """To be set before ``cancelled``."""

    @property
    def delivery(self) -> Delivery: ...

    @property
    def task(self) -> str: ...

    @property
    def cancelled(self) -> bool:
        """Set it, and the task is told."""

    @cancelled.setter
    def cancelled(self, value: bool) -> None: ...


class Pool(Protocol):
    """Slots that run deliveries in the order in which they were submitted.

    Between `submit` and its start a delivery is *unstarted*. Each one is either started or given
    back by `withdraw`, never both and never neither, whatever the timing.

    One thread owns the pool and calls its methods; `unstarted`, `withdraw` and `submit` may be
    called by others too.
    """

    runs_coroutines: bool
    """Whether the body of a task may be ``async def``."""

    inline: bool
    """Whether jobs run inside `turn`, in the owner's thread."""

    has_children: bool
    """Whether jobs run in other processes, which can be killed. The hooks of a child run there."""

    @property
    def remote(self) -> Mapping[str, RunningJob] | None:
        """What runs now, by job id, where the executor does not know: in other processes."""

    @property
    def slots(self) -> int:
        """How many run at once."""

    @property
    def children(self) -> tuple[int, ...]:
        """Ids of the processes that run jobs, where those are not the worker's own."""

    def prepare(self) -> None:
        """Do what must be done before the worker starts its threads. Raises `ConfigError`."""

    def start(self, execute: Execute, done: Done) -> None:
        """Get ready. Each delivery goes through ``execute``, its outcome to ``done``, once."""

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        """Run these, after those submitted before."""

    def unstarted(self) -> int:
        """How many wait for a slot; a snapshot."""

    def withdraw(self) -> list[Delivery]:
        """Take back all that have not started, in order; they will not start any more."""

    def turn(self) -> None:
        """Let the pool use the calling thread; returns when there are outcomes to see to."""

    def abort(self) -> list[Delivery]:
        """Kill running jobs, if the pool can, and return their deliveries. ``done`` is not
        called for them.
        """

    def terminate(self, job_id: str) -> None:
        """End what runs of this job by force, where that is possible; its outcome is a
        `taskmq.transport.Revoke`."""

    def resize(self, slots: int) -> None:
        """Have so many slots from now on; those too many end after what they run. Raises
        `ConfigError` where the number is fixed."""

    def stop(self, timeout: float) -> bool:
        """Start nothing more and wait for what runs, at most ``timeout`` seconds (real time).

        False if something still runs then: it is left alone, and its outcome still goes to
        ``done``.
        """


class InProcess:
    """What is the same in every pool whose jobs run in the worker's own process, with a fixed
    number of slots."""

    has_children = False
    remote = None
    children: tuple[int, ...] = ()

    def prepare(self) -> None:
        """Nothing."""

    def abort(self) -> list[Delivery]:
        return []  # neither a thread nor a function can be ended from outside

    def terminate(self, job_id: str) -> None:
        """Not possible: the task is told, as of any revocation."""

    def resize(self, slots: int) -> None:
        raise ConfigError("this pool has a fixed number of slots: use 'processes' or a green pool")


def run_one(execute: Execute, delivery: Delivery) -> Outcome:
    """Run a delivery. An error outside the task nacks it, which counts as a lost delivery."""
    try:
        return execute(delivery)
    except Exception as error:
        return internal_error_outcome(delivery, error)


def internal_error_outcome(delivery: Delivery, error: BaseException) -> Outcome:
    """Log an error raised outside the task, and nack the delivery."""
    logger.error("job %s was interrupted by an internal error", delivery.job_id, exc_info=error)
    return Outcome(Nack(delivery, detail=f"{type(error).__name__}: {error}"))
