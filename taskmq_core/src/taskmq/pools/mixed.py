"""The default worker's pool: plain jobs with a time limit run in child processes, and all other
jobs in the threads or asyncio pool.

A timed job takes a slot of that pool like any other job, and the slot waits until the child has
finished. So all jobs share one queue and one number of slots.
"""

from __future__ import annotations

import logging
import math
import os
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from taskmq.base.task_warnings import FirstWarnings
from taskmq.base.threads.bounded_waits import Wakeup
from taskmq.errors import ConfigError
from taskmq.execution.executor import Executor, Outcome, internal_error_outcome
from taskmq.execution.unsuitable_tasks import NEEDS_PROCESSES
from taskmq.jobs.deliveries import jobs_of
from taskmq.jobs.envelope import Envelope, Sealed, try_load
from taskmq.transport import Delivery, Release, known_capabilities

from .base import Done, Execute, RunningJob, Setting
from .threads import ThreadPool

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from .aio import AsyncioPool
    from .processes import ProcessPool

__all__ = ["MixedPool"]

logger = logging.getLogger("taskmq.pools")

RETRY_INTERVAL = 10.0
"""Seconds for which timed jobs are parked without another try, after a child has failed to start.
Otherwise a backlog of them would keep every slot waiting for failing children."""


class MixedPool:
    """Starts no process until the first timed job. ``local`` runs the other jobs."""

    inline = False
    has_children = False
    """The worker's own process runs jobs too, so it needs the child hooks and lifespans."""

    def __init__(self, local: ThreadPool | AsyncioPool, setting: Setting) -> None:
        self._local, self._setting = local, setting
        self._executor = setting.executor or Executor(setting.runtime)
        local.child_runner = self
        self.slots, self.runs_coroutines = local.slots, local.runs_coroutines
        self.thread_budget = None if isinstance(local, ThreadPool) else local.thread_budget
        self.remote = _RunningJobs(self._executor.running)
        self.child_done: Done | None = None
        """Receives the outcomes of the children's jobs instead of ``done``, if set."""
        self._processes: ProcessPool | None = None
        self._lock = threading.Lock()  # for starting and stopping the processes pool
        self._is_stopped = False
        self._waiting: dict[tuple[str, int], tuple[Delivery, Wakeup]] = {}  # by job id and token
        self._failure = ""  # why no child can run jobs
        self._retry_at = 0.0
        self._warnings = FirstWarnings()

    # -- the pool's owner --------------------------------------------------------------------

    def prepare(self) -> None:
        runtime = self._setting.runtime
        if not known_capabilities(runtime.transport).shared:
            self._fail(f"children cannot reach the store {runtime.store_name}", math.inf)
            runtime.check_new_jobs = self._refuse_timed_jobs  # no other worker could run them
        elif not hasattr(os, "fork"):
            self._fail("children need Unix", math.inf)
        elif self._setting.config.start_method == "fork":  # it must precede the worker's threads
            self._processes = self._prepared_processes()

    def start(self, execute: Execute, done: Done) -> None:
        self._done = self.child_done or done
        self._local.start(execute, done)
        if self._processes is not None:
            self._processes.start(execute, self._finish)

    @property
    def loop(self) -> AbstractEventLoop | None:
        return None if isinstance(self._local, ThreadPool) else self._local.loop

    @property
    def children(self) -> tuple[int, ...]:
        return () if self._processes is None else self._processes.children

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        self._local.submit(deliveries)

    def unstarted(self) -> int:
        """A job that waits for its child to start has a slot, so it does not count."""
        return self._local.unstarted()

    def withdraw(self) -> list[Delivery]:
        without_slot = self._local.withdraw()  # first, or the slots that are freed would take them
        if self._processes is None:
            return without_slot
        return [*self._free_slots(self._processes.withdraw()), *without_slot]

    def turn(self) -> None:
        if self._processes is not None:
            self._processes.turn()

    def blocked_for(self) -> float:
        return 0.0 if isinstance(self._local, ThreadPool) else self._local.blocked_for()

    def announce_shutdown(self) -> None:
        if self._processes is not None:
            self._processes.announce_shutdown()

    def share_leases(self) -> None:
        if self._processes is not None:
            self._processes.share_leases()

    def sync(self) -> None:
        if self._processes is not None:
            self._processes.sync()

    def restart(self) -> None:
        if self._processes is not None:
            self._processes.restart()

    def terminate(self, job_id: str) -> None:
        """Kill the job's child, if it has one. The revocation itself cancels a coroutine."""
        if self._processes is not None:
            self._processes.terminate(job_id)

    def resize(self, slots: int) -> None:
        self._local.resize(slots)

    def abort(self) -> list[Delivery]:
        if self._processes is None:
            return self._local.abort()
        self._processes.interrupt()  # so that children and coroutines unwind at the same time
        return self._local.abort() + self._free_slots(self._processes.abort())

    def stop(self, timeout: float) -> bool:
        self._setting.runtime.check_new_jobs = None
        with self._lock:
            self._is_stopped = True
        # First, because the fork server dies with the slot's thread that has started it.
        has_stopped = self._processes is None or self._processes.stop(timeout)
        self._free_slots([delivery for delivery, _ in list(self._waiting.values())])
        return self._local.stop(timeout) and has_stopped

    # -- the slots ---------------------------------------------------------------------------

    def takes(self, delivery: Delivery) -> bool:
        """See `taskmq.pools.base.ChildRunner`."""
        envelope = try_load(delivery.envelope)
        return envelope is not None and self._needs_child(envelope)

    def run(self, delivery: Delivery) -> None:
        """See `taskmq.pools.base.ChildRunner`."""
        finished = Wakeup()
        self._waiting[delivery.job_id, delivery.token] = delivery, finished
        try:
            with self._lock:
                if self._is_stopped or self._setting.is_stopping():
                    self._finish(Outcome(Release(delivery)))
                elif (processes := self._started_processes()) is None:
                    self._park(delivery)
                else:
                    processes.submit([delivery])
        except Exception as error:
            self._finish(internal_error_outcome(delivery, error))
        finished.take(None)

    def _needs_child(self, envelope: Envelope) -> bool:
        if envelope.timeout is None and envelope.hard_timeout is None:
            return False
        task = self._executor.task_of(envelope)
        if task is None or task._taskmq_spec.is_async:
            return False
        if task._taskmq_spec.on_loop is not None and envelope.hard_timeout is None:
            return False  # Django's async tasks apply their own timeout
        return self._setting.config.unsupported_limits == "refuse" or not self._has_failed()

    def _finish(self, outcome: Outcome) -> None:
        self._free_slots([outcome.settlement.delivery])
        self._done(outcome)

    def _free_slots(self, deliveries: list[Delivery]) -> list[Delivery]:
        for each in deliveries:
            if (waiting := self._waiting.pop((each.job_id, each.token), None)) is not None:
                if self.thread_budget is not None:
                    self.thread_budget.remove([waiting[0]])
                waiting[1].set()
        return deliveries

    # -- starting children -------------------------------------------------------------------

    def _prepared_processes(self) -> ProcessPool:
        from .processes import ProcessPool  # a worker without timed jobs need not load it

        processes = ProcessPool(self.slots, self._setting, on_start_failure=self._park_pending)
        processes.prepare()
        self.remote.in_children = processes.remote
        return processes

    def _started_processes(self) -> ProcessPool | None:
        """``None`` if no child can run jobs now."""
        if self._processes is None and not self._has_failed():
            try:
                processes = self._prepared_processes()
            except (ConfigError, OSError) as error:
                self._fail(str(error), RETRY_INTERVAL)
            else:
                processes.start(self._executor.execute, self._finish)
                self._processes = processes
        return None if self._has_failed() else self._processes

    def _fail(self, reason: str, seconds: float) -> None:
        self._failure, self._retry_at = reason, time.monotonic() + seconds

    def _has_failed(self) -> bool:
        return time.monotonic() < self._retry_at

    def _park_pending(self, error: ConfigError, pending: Iterable[Delivery]) -> None:
        self._fail(str(error), RETRY_INTERVAL)
        for delivery in pending:
            self._park(delivery)

    def _park(self, delivery: Delivery) -> None:
        """Leave the job to another worker, or to a later try. Other jobs are not affected."""
        envelope = try_load(delivery.envelope)
        if envelope is None or not self._needs_child(envelope) or len(jobs_of([delivery])) > 1:
            self._finish(Outcome(Release(delivery)))  # it comes back for a thread, or alone
            return
        level = self._warnings.level(envelope.task, self._failure, time.monotonic())
        logger.log(level, "job %s is parked: %s", delivery.job_id, self._refusal(envelope))
        self._finish(self._executor.park(delivery, NEEDS_PROCESSES, envelope))

    def _refuse_timed_jobs(self, jobs: Sequence[Sealed]) -> None:
        for job in jobs:
            if self._needs_child(job.envelope):
                raise ConfigError(self._refusal(job.envelope))

    def _refusal(self, envelope: Envelope) -> str:
        return (
            f"task {envelope.task!r} has a time limit, which only a child process can enforce: "
            f"{self._failure}. To run it without the limit, set unsupported_limits='warn'"
        )


class _RunningJobs(Mapping[str, RunningJob]):
    """The jobs in the worker's process and in its children. Other threads change both mappings."""

    def __init__(self, in_worker: Mapping[str, RunningJob]) -> None:
        self._in_worker = in_worker
        self.in_children: Mapping[str, RunningJob] = {}

    def __getitem__(self, job_id: str) -> RunningJob:
        return self._in_worker.get(job_id) or self.in_children[job_id]

    def __iter__(self) -> Iterator[str]:
        return iter([*self._in_worker, *self.in_children])

    def __len__(self) -> int:
        return len(self._in_worker) + len(self.in_children)

    def values(self) -> list[RunningJob]:  # type: ignore[override]  # a view could miss a key
        return [*self._in_worker.values(), *self.in_children.values()]
