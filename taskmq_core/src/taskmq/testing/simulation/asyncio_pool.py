"""A manually stepped stand-in for the asyncio pool."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from typing import Any, cast

from taskmq.base.clock import Clock
from taskmq.errors import JobCancelled, ReleaseJob
from taskmq.execution.executor import Attempt, Executor, Outcome
from taskmq.pools import Setting
from taskmq.pools.base import was_interrupted
from taskmq.pools.cancellation import CoroutineCanceller
from taskmq.transport import DeadLetter, Defer, Delivery, Nack, RetryLater, Revoke, Settlement

from .pools import SlotPool, TaskBehaviour

__all__ = ["CoroutinePool", "Suspended"]


class Suspended:
    """Suspends the awaiting coroutine until the simulation resumes it."""

    def __await__(self) -> Generator[None, None, None]:
        yield


class Timer:
    """A scheduled call."""

    def __init__(self, at: float, call: Callable[[], None]) -> None:
        self.at = at
        self.call: Callable[[], None] | None = call

    def cancel(self) -> None:
        self.call = None


class SteppedLoop:
    """The part of an event loop that a canceller needs, on the simulation's clock."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._timers: list[Timer] = []

    def time(self) -> float:
        return self._clock.monotonic()

    def call_later(self, delay: float, call: Callable[..., None], *arguments: Any) -> Timer:
        timer = Timer(self._clock.monotonic() + delay, lambda: call(*arguments))
        self._timers.append(timer)
        return timer

    def call_soon_threadsafe(self, call: Callable[[], None]) -> None:
        call()

    def run_due_timers(self) -> None:
        """Run the timers that are due."""
        now = self._clock.monotonic()
        due = [timer for timer in self._timers if timer.at <= now]
        self._timers = [timer for timer in self._timers if timer.at > now]
        for timer in due:
            if timer.call is not None:
                timer.call()


class SteppedTask:
    """A stand-in for the ``asyncio.Task`` of one coroutine, as its canceller sees it."""

    def __init__(self, delivery: Delivery, canceller: CoroutineCanceller) -> None:
        self.delivery = delivery
        self.canceller = canceller
        self.at_most_once = False
        self._cancel_requested = False
        self._variables = Context()
        self._coroutine: Coroutine[Any, Any, Outcome]

    def begin(self, executor: Executor, attempt: Attempt) -> Outcome | None:
        self.at_most_once = attempt.envelope.ack == "on_completion"
        self._coroutine = executor.run_async(attempt, self.canceller)
        outcome = self.resume()
        if outcome is None:
            self.canceller.attach(cast("asyncio.Task[None]", self))
        return outcome

    def cancel(self) -> None:
        self._cancel_requested = True

    def resume(self) -> Outcome | None:
        """Run the coroutine until it suspends again; return its outcome if it finishes."""
        try:
            if self._cancel_requested:
                self._cancel_requested = False
                self._variables.run(self._coroutine.throw, asyncio.CancelledError())
            else:
                self._variables.run(self._coroutine.send, None)
        except StopIteration as end:
            return cast(Outcome, end.value)
        return None

    def close(self) -> None:
        self._variables.run(self._coroutine.close)


class CoroutinePool(SlotPool):
    """Runs several coroutines at once. Each can be cancelled while it is suspended."""

    runs_coroutines = True

    def __init__(self, slots: int, setting: Setting, behaviour: TaskBehaviour) -> None:
        super().__init__(slots, behaviour)
        self._executor = setting.executor or Executor(setting.runtime, worker=setting.worker)
        self._loop = SteppedLoop(setting.runtime.clock)
        self._running: list[SteppedTask] = []

    def running(self) -> list[Delivery]:
        return [task.delivery for task in self._running]

    def abort(self) -> list[Delivery]:
        """Cancel all coroutines. Those that suppress the cancellation keep running."""
        released: list[Delivery] = []
        for task in list(self._running):
            task.canceller.cancel_for_shutdown(released)
            self._resume(task)
        return released

    def _start(self, delivery: Delivery) -> None:
        attempt = self._executor.admit(delivery)
        if isinstance(attempt, Outcome):
            self._done(attempt)
            return
        canceller = CoroutineCanceller(cast(asyncio.AbstractEventLoop, self._loop))
        task = SteppedTask(delivery, canceller)
        outcome = task.begin(self._executor, attempt)
        if outcome is None:
            self._running.append(task)
        else:
            self._done(outcome)

    def advance(self, number: int) -> None:
        self._loop.run_due_timers()
        self._resume(self._running[number])

    def _resume(self, task: SteppedTask) -> None:
        outcome = task.resume()
        if outcome is None:
            return
        self._running.remove(task)
        cause = task.canceller.ended_by
        if cause is not None:
            self._behaviour.record_end(task.delivery, *_settlements(cause, task))
        if task.canceller.released is not None and was_interrupted(outcome):
            task.canceller.released.append(task.delivery)
        else:
            self._done(outcome)

    def discard(self) -> None:
        for task in self._running:
            task.close()
        self._running.clear()


def _settlements(cause: BaseException, task: SteppedTask) -> tuple[type[Settlement], ...]:
    if isinstance(cause, ReleaseJob):
        return Defer, Nack
    if isinstance(cause, JobCancelled):
        return (Revoke,)
    return (DeadLetter,) if task.at_most_once else (RetryLater, DeadLetter)
