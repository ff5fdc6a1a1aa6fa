"""Simulated pools with several slots, which implement the `Pool` protocol in one thread.

A job in a slot is suspended until the simulation resumes it. One move starts waiting jobs and a
later one finishes them. In between, any action may affect the worker, its leases and its jobs.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol

from taskmq.errors import ConfigError, HardTimeLimit, Interrupted, JobCancelled, WorkerLost
from taskmq.execution.executor import Attempt, Executor, Outcome, internal_error_outcome
from taskmq.pools import Done, Execute, Setting
from taskmq.pools.base import RunningJob
from taskmq.transport import Defer, Delivery, Nack, Settlement

__all__ = ["ProcessPool", "SlotPool", "TaskBehaviour"]

KILLED: Mapping[str, Callable[[], Interrupted | JobCancelled]] = {
    "hard_limit": lambda: HardTimeLimit("hard_timeout of 1 s is over", 1.0),
    "child_lost": lambda: WorkerLost("the child died of signal 9"),
    "terminated": lambda: JobCancelled("ended by force"),
}


class TaskBehaviour(Protocol):
    """Decides the behaviour of one worker's tasks."""

    def record_start(self, delivery: Delivery) -> None:
        """Record that a slot starts this delivery."""

    def choose_ending(self, delivery: Delivery, *, cancelled: bool, killed: bool) -> str:
        """Choose how the job ends. ``cancelled``: the task has been asked to stop. ``killed``: it
        is being terminated, unless it finishes first.
        """

    def record_end(self, delivery: Delivery, *kinds: type[Settlement]) -> None:
        """Record that the pool ended the job, and the settlement types that are valid for it."""


class SlotPool:
    """The base of the simulated implementations of `taskmq.pools.Pool`."""

    inline = False
    runs_coroutines = False
    has_children = False
    children: tuple[int, ...] = ()

    def __init__(self, slots: int, behaviour: TaskBehaviour) -> None:
        self.slots = slots
        self._behaviour = behaviour
        self._pending: deque[Delivery] = deque()
        self._done: Done

    @property
    def remote(self) -> Mapping[str, RunningJob] | None:
        return None

    def prepare(self) -> None:
        """No setup is needed."""

    def resize(self, slots: int) -> None:
        raise ConfigError("a simulated pool has a fixed number of slots")

    def terminate(self, job_id: str) -> None:
        """Do nothing: only `ProcessPool` can kill a job."""

    def abort(self) -> list[Delivery]:
        raise NotImplementedError

    def start(self, execute: Execute, done: Done) -> None:
        self._done = done

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        self._pending.extend(deliveries)

    def unstarted(self) -> int:
        return len(self._pending)

    def withdraw(self) -> list[Delivery]:
        withdrawn = list(self._pending)
        self._pending.clear()
        return withdrawn

    def turn(self) -> None:
        """Do nothing: the simulation advances the slots."""

    def stop(self, timeout: float) -> bool:
        return True

    # -- called by the simulation --------------------------------------------------------------

    def running(self) -> list[Delivery]:
        """The running deliveries."""
        raise NotImplementedError

    @property
    def busy(self) -> int:
        """The number of busy slots."""
        return len(self.running())

    def fill(self) -> None:
        """Start pending deliveries in the free slots."""
        while self._pending and self.busy < self.slots:
            self._start(self._pending.popleft())

    def advance(self, number: int) -> None:
        """Resume one running job, which usually finishes it."""
        raise NotImplementedError

    def discard(self) -> None:
        """Drop all running jobs, because the worker has exited."""
        raise NotImplementedError

    def _start(self, delivery: Delivery) -> None:
        raise NotImplementedError


class ChildJob:
    """A `taskmq.pools.RunningJob` in a child."""

    def __init__(self, attempt: Attempt, started_at: float) -> None:
        self.attempt = attempt
        self.started_at = started_at
        self.delivery = attempt.delivery
        self.task = attempt.envelope.task
        self.is_reclaimed = False
        self.cancelled = False
        self.killed = False


class ProcessPool(SlotPool):
    """Simulates the processes pool, whose parent tracks running jobs and their outcomes.

    A child can be killed or can crash. The real executor then computes the outcome.
    """

    has_children = True

    def __init__(self, slots: int, setting: Setting, behaviour: TaskBehaviour) -> None:
        super().__init__(slots, behaviour)
        self._remote: dict[str, ChildJob] = {}
        self._running: list[ChildJob] = []
        self._clock = setting.runtime.clock
        self._child = Executor(setting.runtime, worker=setting.worker)
        self._parent = Executor(setting.runtime, worker=setting.worker)

    @property
    def remote(self) -> Mapping[str, RunningJob]:
        return self._remote

    def running(self) -> list[Delivery]:
        return [job.delivery for job in self._running]

    def abort(self) -> list[Delivery]:
        aborted = [job.delivery for job in self._running]
        for delivery in aborted:
            self._behaviour.record_end(delivery, Defer, Nack)
        self.discard()
        return aborted

    def terminate(self, job_id: str) -> None:
        job = self._remote.get(job_id)
        if job is not None:
            job.killed = True

    def _start(self, delivery: Delivery) -> None:
        attempt = self._child.admit(delivery)
        if isinstance(attempt, Outcome):
            self._done(attempt)
            return
        self._behaviour.record_start(delivery)
        job = ChildJob(attempt, self._clock.now())
        self._running.append(job)
        self._remote[delivery.job_id] = job

    def advance(self, number: int) -> None:
        job = self._running.pop(number)
        if self._remote.get(job.delivery.job_id) is job:
            del self._remote[job.delivery.job_id]
        ending = self._behaviour.choose_ending(
            job.delivery, cancelled=job.cancelled, killed=job.killed
        )
        if ending in KILLED:
            runtime = self._clock.now() - job.started_at
            self._done(self._parent.conclude(job.delivery, KILLED[ending](), runtime))
        else:
            self._done(self._run(job))

    def _run(self, job: ChildJob) -> Outcome:
        try:
            return self._child.run(job.attempt)
        except Exception as error:
            return internal_error_outcome(job.delivery, error)

    def discard(self) -> None:
        self._running.clear()
        self._remote.clear()
