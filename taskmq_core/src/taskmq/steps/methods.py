"""The methods of `taskmq.TaskContext` that record a job's progress. ``docs/howto/steps.md`` is
their guide."""

from __future__ import annotations

import datetime
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, ParamSpec, TypeVar, overload

from taskmq.call import Call
from taskmq.errors import SignalTimeout, StepError

if TYPE_CHECKING:
    from .journal import Journal

__all__ = [
    "DELIVER_OUTCOME",
    "DELIVER_SIGNAL",
    "REVOKE_CHILDREN",
    "STEP_TASKS",
    "Duration",
    "Signal",
    "StepMethods",
    "Waiting",
]

P = ParamSpec("P")
T = TypeVar("T")

Duration = float | str | datetime.timedelta | datetime.datetime
"""Seconds, text such as ``"1h 30m"``, a timedelta, or the aware datetime at which it ends."""

DELIVER_OUTCOME = "taskmq.deliver_outcome"
DELIVER_SIGNAL = "taskmq.deliver_signal"
REVOKE_CHILDREN = "taskmq.revoke_children"
STEP_TASKS = (DELIVER_OUTCOME, DELIVER_SIGNAL, REVOKE_CHILDREN)
"""The built-in tasks of `taskmq.steps.internal_jobs`."""

NO_DEFAULT: Any = object()


class Signal(NamedTuple):
    """The signal that ended a wait for several names."""

    name: str
    value: Any


class Waiting(NamedTuple):
    """The answer of an operation that has to wait, until a deadline or until it is woken."""

    deadline: float | None


class StepMethods:
    """After a wait, a retry or a crash the task starts again from its first line. An operation
    that has finished then returns its recorded result. It is identified by its name, and by how
    often that name was used before in this run."""

    __slots__ = ()

    @property
    def _steps(self) -> Journal:
        raise NotImplementedError

    @property
    def step_key(self) -> str:
        """Inside a step: an idempotency key that is the same each time this step runs."""
        journal = self._steps
        if journal.running_step is None:
            raise StepError("step_key is defined only inside the function of a step")
        return f"{journal.context.id}:{journal.running_step}"

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call ``function`` and record its value, or return the value of an earlier run.

        A step runs at least once. If it raises, nothing is recorded. The value is always returned
        as it is decoded, and converted to the function's return annotation.
        """
        from .operations import StepCall

        call = StepCall(self._steps, name, function)
        if not call.start():
            recorded: T = call.recorded_value()
            return recorded
        with call.running():
            value = function(*args, **kwargs)
        decoded: T = call.finish(value)
        if self._steps.app.config.restart_after_steps:
            self._steps.restart()
        return decoded

    @overload
    async def astep(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...

    @overload
    async def astep(
        self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T: ...

    async def astep(
        self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        """`step` for ``async def`` tasks. A plain function runs in a thread."""
        from .aio import run_step

        return await run_step(self._steps, name, function, args, kwargs)

    def sleep(self, name: str, duration: Duration) -> None:
        """Suspend the job for a while. It holds no slot, and no attempt is counted."""
        self._wait(self._sleep(name, duration))

    async def asleep(self, name: str, duration: Duration) -> None:
        """`sleep` for ``async def`` tasks."""
        await self._await(self._sleep(name, duration))

    @overload
    def wait_for(self, name: str, /, *, timeout: Duration | None = None, type: type[T]) -> T: ...

    @overload
    def wait_for(
        self, names: list[str] | tuple[str, ...], /, *, timeout: Duration | None = None
    ) -> Signal: ...

    @overload
    def wait_for(
        self,
        *names: str | Sequence[str],
        timeout: Duration | None = None,
        default: object = ...,
        type: object = None,
    ) -> Any: ...

    def wait_for(
        self,
        *names: str | Sequence[str],
        timeout: Duration | None = None,
        default: object = NO_DEFAULT,
        type: object = None,
    ) -> Any:
        """Suspend the job until it has a signal of this name, and return the signal's value.

        With several names, or a list of them, return a `Signal`. The value is converted to
        ``type``. After ``timeout``, return ``default``, or raise `SignalTimeout` without one.
        """
        return self._wait(self._wait_for(names, timeout, default, type))

    @overload
    async def await_for(
        self, name: str, /, *, timeout: Duration | None = None, type: type[T]
    ) -> T: ...

    @overload
    async def await_for(
        self, names: list[str] | tuple[str, ...], /, *, timeout: Duration | None = None
    ) -> Signal: ...

    @overload
    async def await_for(
        self,
        *names: str | Sequence[str],
        timeout: Duration | None = None,
        default: object = ...,
        type: object = None,
    ) -> Any: ...

    async def await_for(
        self,
        *names: str | Sequence[str],
        timeout: Duration | None = None,
        default: object = NO_DEFAULT,
        type: object = None,
    ) -> Any:
        """`wait_for` for ``async def`` tasks."""
        return await self._await(self._wait_for(names, timeout, default, type))

    @overload
    def run(self, name: str, call: Call[T], /) -> T: ...

    @overload
    def run(self, name: str, calls: Iterable[Call[T]], /) -> list[T]: ...

    @overload
    def run(self, name: str, call: Call[T], second: Call[T], /, *more: Call[T]) -> list[T]: ...

    def run(self, name: str, /, *calls: Any) -> Any:
        """Submit a child job, suspend this job until the child has ended, and return its result.

        Several calls, or a list of them, run in parallel and give a list. If a child does not
        succeed, this raises what its ``get()`` would, once all have ended.
        """
        return self._wait(self._run(name, calls))

    @overload
    async def arun(self, name: str, call: Call[T], /) -> T: ...

    @overload
    async def arun(self, name: str, calls: Iterable[Call[T]], /) -> list[T]: ...

    @overload
    async def arun(
        self, name: str, call: Call[T], second: Call[T], /, *more: Call[T]
    ) -> list[T]: ...

    async def arun(self, name: str, /, *calls: Any) -> Any:
        """`run` for ``async def`` tasks."""
        return await self._await(self._run(name, calls))

    def iterate(
        self,
        name: str,
        source: Iterable[T] | Callable[..., Iterable[T]],
        *,
        cursor: Callable[[T], object] | None = None,
    ) -> Iterator[T]:
        """Iterate over the items that earlier runs have not finished.

        ``source(after)`` returns the items after a cursor, which is ``None`` at first, and
        ``cursor(item)`` gives an item's cursor. Without ``cursor``, ``source`` is an iterable or
        returns one, and the finished items are skipped by their number.

        The position is saved every few seconds, with each step and when the run ends. At shutdown
        the job goes back to its queue between two items, uncounted.
        """
        from .iteration import Items

        return Items(self._steps, name, source, cursor)

    def aiterate(
        self,
        name: str,
        source: AsyncIterable[T]
        | Iterable[T]
        | Callable[..., AsyncIterable[T] | Iterable[T] | Awaitable[Iterable[T]]],
        *,
        cursor: Callable[[T], object] | None = None,
    ) -> AsyncIterator[T]:
        """`iterate` for ``async for``."""
        from .iteration import AsyncItems

        return AsyncItems(self._steps, name, source, cursor)

    # -- each wait is a blocking function that returns its result, or `Waiting` ----------------

    def _sleep(self, name: str, duration: Duration) -> Callable[[], object]:
        from .operations import sleep

        return partial(sleep, self._steps, self._steps.key("sleep", name), name, duration)

    def _wait_for(
        self,
        given: Sequence[str | Sequence[str]],
        timeout: Duration | None,
        default: object,
        hint: object,
    ) -> Callable[[], object]:
        from .operations import signal_names, wait_for

        journal, names = self._steps, signal_names(given)
        key = journal.key("wait", " or ".join(names))
        is_single = len(given) == 1 and isinstance(given[0], str)

        def attempt() -> object:
            try:
                answer = wait_for(journal, key, names, timeout, hint)
            except SignalTimeout:
                if default is NO_DEFAULT:
                    raise
                return default
            return answer.value if is_single and isinstance(answer, Signal) else answer

        return attempt

    def _run(self, name: str, given: Sequence[object]) -> Callable[[], object]:
        from .children import calls_of, run

        journal = self._steps
        calls, is_single = calls_of(journal, name, given)
        key = journal.key("run", name)

        def attempt() -> object:
            answer = run(journal, key, name, calls)
            return answer[0] if is_single and isinstance(answer, list) else answer

        return attempt

    def _wait(self, attempt: Callable[[], object]) -> Any:
        answer = attempt()
        if isinstance(answer, Waiting):
            self._steps.resume_by(answer.deadline)
            self._steps.suspend()
        return answer

    async def _await(self, attempt: Callable[[], object]) -> Any:
        from .aio import wait

        return await wait(self._steps, attempt)
