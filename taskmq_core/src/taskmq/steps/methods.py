"""The methods of `taskmq.TaskContext` that record a job's progress. ``docs/howto/steps.md`` is
their guide."""

from __future__ import annotations

import threading
from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from taskmq.call import Call
from taskmq.errors import SignalTimeout, StepError

from .definitions import (
    DELIVER_OUTCOME,
    DELIVER_SIGNAL,
    REPLACES,
    REVOKE_CHILDREN,
    STEP_TASKS,
    Duration,
    Invocation,
    Signal,
    Waiting,
)

if TYPE_CHECKING:
    from .journal import Journal
    from .operations import Wait

__all__ = [
    "DELIVER_OUTCOME",
    "DELIVER_SIGNAL",
    "REPLACES",
    "REVOKE_CHILDREN",
    "STEP_TASKS",
    "Duration",
    "Signal",
    "StepMethods",
    "Waiting",
]

P = ParamSpec("P")
T = TypeVar("T")

AsyncSource = (
    AsyncIterable[T]
    | Iterable[T]
    | Callable[..., AsyncIterable[T] | Iterable[T] | Awaitable[Iterable[T]]]
)

NO_DEFAULT: Any = object()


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
        parts = journal.context.id, journal.context.envelope.generation, journal.running_step
        return ":".join(filter(None, parts))

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call ``function`` and record its value, or return the value of an earlier run.

        A step runs at least once. If it raises, nothing is recorded. The value is always returned
        as it is decoded, and converted to the function's return annotation.

        A step that writes in an open transaction counts only once that has committed. If the store
        is in the same database, the record commits with the writes, which then happen exactly once.
        """
        from .step_call import StepCall

        journal = self._steps
        call = StepCall(journal, name, function, args, kwargs, threading.get_ident())
        if not call.start():
            recorded: T = call.recorded_value()
            return recorded
        decoded: T = call.run()
        if journal.restarts_now:
            journal.restart()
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
        operation, watch = self._run(name, calls), self._steps.commits.watch
        watch.note_use(None)
        watch.ask()
        return self._wait(operation)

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

    @overload
    def iterate(
        self,
        name: str,
        source: Iterable[T] | Callable[..., Iterable[T]],
        *,
        cursor: Callable[[T], object] | None = None,
        state: dict[Any, Any],
    ) -> Iterator[T]: ...

    @overload
    def iterate(
        self,
        name: str,
        source: Iterable[T] | Callable[..., Iterable[T]],
        *,
        cursor: Callable[[T], object] | None = None,
        chunks: int,
        state: dict[Any, Any],
    ) -> Iterator[list[T]]: ...

    @overload
    def iterate(
        self,
        name: str,
        source: object,
        *,
        cursor: Callable[[Any], object] | None = None,
        session: object,
        chunks: int | None = None,
        state: dict[Any, Any],
    ) -> Iterator[Any]: ...

    def iterate(
        self,
        name: str,
        source: object,
        *,
        cursor: Callable[[Any], object] | None = None,
        session: object | None = None,
        chunks: int | None = None,
        state: dict[Any, Any] | None = None,
    ) -> Iterator[Any]:
        """Iterate over the items that earlier runs have not finished, or with ``chunks`` over lists
        of that many.

        ``state`` is required: a dict for the loop's totals and buffers, or ``{}`` if it has none.
        It is saved with the position, and restored in place when the loop starts. Other local
        variables start again.

        A Django queryset, or a SQLAlchemy select with its ``session``, resumes after the sort key
        of the last finished row. With ``cursor``, ``source(after)`` returns the items after a
        cursor, which is ``None`` at first, and ``cursor(item)`` gives an item's cursor. Any other
        iterable resumes by position, and fails the job if it has another item there.

        The position is saved every few seconds, with each step and when the run ends, but never
        ahead of the items' writes. At shutdown the job goes back to its queue between two items.
        """
        from .iteration import Items
        from .position import Options

        state = _required_state("iterate", name, state)
        return Items(self._steps, name, source, Options(cursor, session, chunks, state))

    @overload
    def aiterate(
        self,
        name: str,
        source: AsyncSource[T],
        *,
        cursor: Callable[[T], object] | None = None,
        state: dict[Any, Any],
    ) -> AsyncIterator[T]: ...

    @overload
    def aiterate(
        self,
        name: str,
        source: AsyncSource[T],
        *,
        cursor: Callable[[T], object] | None = None,
        chunks: int,
        state: dict[Any, Any],
    ) -> AsyncIterator[list[T]]: ...

    @overload
    def aiterate(
        self,
        name: str,
        source: object,
        *,
        cursor: Callable[[Any], object] | None = None,
        session: object,
        chunks: int | None = None,
        state: dict[Any, Any],
    ) -> AsyncIterator[Any]: ...

    def aiterate(
        self,
        name: str,
        source: object,
        *,
        cursor: Callable[[Any], object] | None = None,
        session: object | None = None,
        chunks: int | None = None,
        state: dict[Any, Any] | None = None,
    ) -> AsyncIterator[Any]:
        """`iterate` for ``async for``."""
        from .async_iteration import AsyncItems
        from .position import Options

        state = _required_state("aiterate", name, state)
        return AsyncItems(self._steps, name, source, Options(cursor, session, chunks, state))

    def _sleep(self, name: str, duration: Duration) -> Wait:
        from .operations import Wait, sleep

        journal = self._steps
        return Wait(
            journal, journal.key("sleep", name), lambda key, _: sleep(journal, key, name, duration)
        )

    def _wait_for(
        self,
        given: Sequence[str | Sequence[str]],
        timeout: Duration | None,
        default: object,
        hint: object,
    ) -> Wait:
        from .operations import Wait, signal_names, wait_for

        journal, names = self._steps, signal_names(given)
        is_single = len(given) == 1 and isinstance(given[0], str)

        def attempt(key: str, _: Invocation) -> object:
            try:
                answer = wait_for(journal, key, names, timeout, hint)
            except SignalTimeout:
                if default is NO_DEFAULT:
                    raise
                return default
            return answer.value if is_single and isinstance(answer, Signal) else answer

        return Wait(journal, journal.key("wait", " or ".join(names)), attempt)

    def _run(self, name: str, given: Sequence[object]) -> Wait:
        from .children import Children
        from .operations import Wait

        journal = self._steps
        children = Children(journal, name, given)
        return Wait(journal, journal.key("run", name), children.results, children.inputs)

    def _wait(self, operation: Wait) -> Any:
        operation.find(threading.get_ident())
        answer = operation.attempt()
        if isinstance(answer, Waiting):
            self._steps.resume_by(answer.deadline)
            self._steps.suspend()
        return answer

    async def _await(self, operation: Wait) -> Any:
        from .aio import wait

        return await wait(self._steps, operation)


def _required_state(method: str, name: str, state: dict[Any, Any] | None) -> dict[Any, Any]:
    if state is None:
        raise StepError(
            f"{method}({name!r}) needs state=, because a resumed loop skips its finished items and "
            "local variables start again. Move each total and buffer into the state: replace "
            '`total = 0` with `state = {"total": 0}`, write '
            f"ctx.{method}({name!r}, ..., state=state), and replace `total += amount` with "
            '`state["total"] += amount`'
        )
    return state
