"""The gevent and eventlet pools: one greenlet for each job.

The process must be monkey-patched, so the worker's own threads are greenlets too and nothing here
needs a lock. A job can be interrupted only while it waits.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Sequence
from importlib import import_module
from typing import Any

from taskmq.base.threads.greenlets import is_patched
from taskmq.errors import ConfigError, HardTimeLimit, JobCancelled
from taskmq.execution.executor import internal_error_outcome, run_one
from taskmq.execution.interruption import UNWIND_GRACE, is_at_most_once
from taskmq.execution.outcomes import Killed
from taskmq.jobs.deliveries import ReleaseInPlace, jobs_of
from taskmq.jobs.envelope import limits_of
from taskmq.tasks.context import TaskContext
from taskmq.transport import Delivery

from .base import Done, Execute, InProcess, Setting, was_interrupted

__all__ = ["GreenPool"]


class GreenPool(InProcess):
    """At most ``slots`` greenlets. Raises `ConfigError` in a process that is not patched."""

    runs_coroutines = False
    inline = False

    def __init__(self, library: str, slots: int, setting: Setting) -> None:
        if not is_patched(library):
            raise ConfigError(
                f"pool {library!r} needs a monkey-patched process: apply {library}'s patches "
                "before anything imports taskmq"
            )
        module = import_module(library)
        self._spawn = module.spawn
        self._spawn_later = module.spawn_later if library == "gevent" else module.spawn_after
        self.slots = slots
        self._setting = setting
        self._pending: deque[Delivery] = deque()
        self._greenlets: dict[int, tuple[Delivery, Any]] = {}
        self._aborted: list[Delivery] | None = None  # while `abort` waits
        self._terminated: set[str] = set()
        self._running = setting.executor.running if setting.executor else {}
        self._idle = threading.Event()
        self._idle.set()

    def start(self, execute: Execute, done: Done) -> None:
        self._execute, self._done = execute, done

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        self._pending.extend(deliveries)
        self._fill()

    def unstarted(self) -> int:
        return len(self._pending)

    def withdraw(self) -> list[Delivery]:
        withdrawn, self._pending = list(self._pending), deque()
        return withdrawn

    def turn(self) -> None:
        """Stop the jobs that have lost their leases, if the app asks for that. Greenlets run
        whenever the worker's loop waits."""
        if not self._setting.runtime.front_end.kills_jobs_without_lease:
            return
        for delivery, _ in self._greenlets.values():
            is_lost = any(context.is_reclaimed for context in self._contexts(delivery))
            if is_lost and not is_at_most_once(delivery.envelope):
                self._spawn(self._unwind, delivery)

    def abort(self) -> list[Delivery]:
        aborted = self._aborted = []
        for delivery, _ in self._greenlets.values():
            self._spawn(self._unwind, delivery)
        self._idle.wait(UNWIND_GRACE)
        self._aborted = None
        return aborted

    def resize(self, slots: int) -> None:
        self.slots = slots
        self._fill()

    def terminate(self, job_id: str) -> None:
        context = self._running.get(job_id)
        if context is not None and job_id not in self._terminated:
            self._terminated.add(job_id)  # a second exception would interrupt its clean-up
            cause = JobCancelled(f"job {job_id} was revoked")
            self._spawn(self._interrupt, context.delivery, Killed(cause))

    def stop(self, timeout: float) -> bool:
        return self._idle.wait(timeout)

    def _fill(self) -> None:
        while self._pending and len(self._greenlets) < self.slots:
            delivery = self._pending.popleft()
            self._greenlets[id(delivery)] = delivery, self._spawn(self._run, delivery)
        if self._greenlets:
            self._idle.clear()
        else:
            self._idle.set()

    def _run(self, delivery: Delivery) -> None:
        timers = self._start_timers(delivery)
        try:
            outcome = run_one(self._execute, delivery)
        except BaseException as error:
            outcome = internal_error_outcome(delivery, error)
        for timer in timers:
            timer.kill()
        del self._greenlets[id(delivery)]
        self._terminated.discard(delivery.job_id)
        if self._aborted is not None and was_interrupted(outcome):
            self._aborted.append(delivery)
        else:
            self._done(outcome)
        self._fill()

    def _start_timers(self, delivery: Delivery) -> list[Any]:
        soft, hard = limits_of(delivery.envelope)[1]
        errors: dict[float, BaseException] = {}
        if soft:
            errors[soft] = self._setting.runtime.front_end.soft_limit_error(
                f"timeout of {soft:g} s is over"
            )
        if hard:
            errors[hard] = Killed(HardTimeLimit(f"hard_timeout of {hard:g} s is over", hard))
        return [
            self._spawn_later(at, self._interrupt, delivery, error) for at, error in errors.items()
        ]

    def _interrupt(self, delivery: Delivery, error: BaseException) -> None:
        if delivery.job_id in self._running and id(delivery) in self._greenlets:
            self._greenlets[id(delivery)][1].kill(error)

    def _unwind(self, delivery: Delivery) -> None:
        """Interrupt a job that is to run again, unless it is already unwinding."""
        contexts = [each for each in self._contexts(delivery) if not each.is_interrupted]
        if contexts and delivery.job_id not in self._terminated:
            for context in contexts:
                context.is_interrupted = True
            self._interrupt(delivery, Killed(ReleaseInPlace("interrupted")))

    def _contexts(self, delivery: Delivery) -> list[TaskContext]:
        """Those of a running job, or of the jobs of a batch."""
        found = [(job, self._running.get(job.job_id)) for job in jobs_of([delivery])]
        return [context for job, context in found if context and context.delivery is job]
