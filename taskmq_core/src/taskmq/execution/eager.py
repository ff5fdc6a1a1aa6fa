"""Eager mode: run jobs in the submitting thread.

It uses the real executor and the memory transport. The clock skips ahead instead of waiting for
delays.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import TYPE_CHECKING

from taskmq.base.clock import Clock
from taskmq.base.threads.bounded_waits import long_wait
from taskmq.jobs.deliveries import INDEFINITELY
from taskmq.plugins import open_transport
from taskmq.states import TERMINAL, JobState
from taskmq.tasks.context import active_context
from taskmq.tasks.middleware import Middleware, Run
from taskmq.transport import Reservation, Transport
from taskmq.transport.to_thread import after_submit, in_thread

from .executor import Executor
from .frameworks import framework_of

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["EagerRunner", "SkippingClock"]

WORKER = "eager"
LEASE = 1e9
"""Seconds. A clock skip must not expire the lease of a job that is waiting further up the stack."""


class SkippingClock:
    """A clock that adds all skipped delays to another clock."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ahead = 0.0

    def now(self) -> float:
        return self._clock.now() + self._ahead

    def monotonic(self) -> float:
        return self._clock.monotonic() + self._ahead

    def skip_to(self, at: float) -> None:
        """Skip ahead to ``at``, if that is in the future."""
        self._ahead += max(0.0, at - self.now())


class _Failures(Middleware, threading.local):
    """Keeps the exception of the first job that fails in this thread."""

    first: BaseException | None = None

    def after_run(self, run: Run, state: JobState) -> None:
        if state is JobState.FAILED and self.first is None:
            self.first = run.error


class EagerRunner:
    """Runs all jobs in the store, including delayed ones.

    Every thread that submits runs jobs, its own and those of others.
    """

    def __init__(self, runtime: Runtime, clock: SkippingClock) -> None:
        self._runtime = runtime
        self._clock = clock
        self._executor = Executor(runtime, worker=WORKER)
        self._thread = threading.local()
        self._failures: _Failures | None = None
        if runtime.config.eager_propagates:
            self._failures = next((m for m in runtime.middleware if isinstance(m, _Failures)), None)
            if self._failures is None:
                self._failures = _Failures()
                runtime.app.add_middleware(self._failures)

    def open(self) -> Transport:
        """A private memory transport on the skipping clock."""
        return open_transport("memory://", clock=self._clock)

    def run(self, transport: Transport) -> None:
        """Run to the end. Without ``eager_nested``, a submit from inside a task only queues its
        job, and the outer call runs it."""
        if (steps := after_submit.get()) is not None:
            steps.append(partial(self._arun, transport))
            return
        is_nested = getattr(self._thread, "busy", False)
        if (is_nested or self._is_on_loop_of_job()) and not self._runtime.config.eager_nested:
            return
        self._thread.busy = True
        failures = self._failures or _Failures()
        outer, failures.first = failures.first, None
        try:
            self._runtime.app.load()
            with long_wait():
                while self._step(transport):
                    pass
        finally:
            self._thread.busy = is_nested
            error, failures.first = failures.first, outer
        if error is not None:
            raise error

    async def _arun(self, transport: Transport) -> None:
        """Run the jobs of an async submit in the thread that has the caller's connections."""
        await in_thread(self._runtime.app.load)  # It adds the framework.
        await framework_of(self._runtime).call(partial(self.run, transport))

    def _is_on_loop_of_job(self) -> bool:
        """A framework may run an async job's loop beside the thread that has submitted it."""
        context = active_context.get()
        if context is None or context._runtime is not self._runtime or context.worker != WORKER:
            return False
        from taskmq.base.threads.event_loops import running_loop  # loads asyncio

        return running_loop() is not None

    def finish(self, transport: Transport, job_id: str) -> None:
        """Run jobs until this one finishes or none is left, for a task that awaits a result."""
        while self._unfinished(transport, job_id) and self._step(transport):
            pass

    def _unfinished(self, transport: Transport, job_id: str) -> bool:
        (record,) = transport.get([job_id])
        return record is not None and record.state not in TERMINAL

    def _step(self, transport: Transport) -> bool:
        """Run one job, or skip ahead to the next due one. Returns false if there is none."""
        counts = transport.stats()  # Later, a job that the exchange left may no longer be delayed.
        queues = {stats.queue: 1 for stats in counts}
        reservation = Reservation(queues=queues, worker=WORKER, lease=LEASE, limit=1)
        exchange = transport.exchange((), reservation)
        for delivery in exchange.deliveries:
            transport.settle([self._executor.execute(delivery).settlement])
        if exchange.deliveries:
            return True
        unfinished = any(s.delayed > s.parked for s in counts)
        due_at = exchange.next_due_at
        if unfinished and due_at is not None and due_at - self._clock.now() < INDEFINITELY / 2:
            self._clock.skip_to(due_at)
            return True
        return False
