"""Use an asyncio event loop from sync code. Import it lazily: asyncio costs four MiB."""

from __future__ import annotations

import asyncio
import threading
import types
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager
from contextvars import Context, copy_context
from typing import Any, Generic, TypeVar

from .greenlets import LIBRARIES, is_patched
from .supervision import SupervisedThread

__all__ = [
    "ContextOnLoop",
    "LoopThread",
    "can_wait_for",
    "captured",
    "in_context",
    "run_coroutine",
    "run_on_new_loop",
    "running_loop",
]

T = TypeVar("T")


class LoopThread:
    """An event loop that runs in a daemon thread until `close`."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        is_running = threading.Event()
        self.loop.call_soon(is_running.set)
        SupervisedThread(self._run, "taskmq-event-loop", can_drain=False).start()
        is_running.wait()

    def _run(self) -> None:
        try:
            self.loop.run_forever()
            self.loop.run_until_complete(self.loop.shutdown_asyncgens())
        finally:
            self.loop.close()

    def close(self) -> None:
        self.loop.call_soon_threadsafe(self.loop.stop)


class ContextOnLoop(Generic[T]):
    """Holds an async context manager open on another thread's loop.

    One asyncio task enters and exits it, as task groups and cancel scopes require. That task
    starts with the caller's context variables.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, manager: AbstractAsyncContextManager[T]
    ) -> None:
        self.entered: Future[T] = Future()
        self.exited: Future[None] = Future()
        self.variables = Context()
        """The context variables after entering."""
        self._loop = loop
        self._leave: Future[BaseException | None] = Future()
        self._task: asyncio.Task[None]
        loop.call_soon_threadsafe(self._start, manager)

    def leave(self, error: BaseException | None = None) -> Future[None]:
        """Exit the manager with ``error``, or cancel it if it is still being entered."""
        self._loop.call_soon_threadsafe(self._signal, error)
        return self.exited

    def _start(self, manager: AbstractAsyncContextManager[T]) -> None:
        self._task = self._loop.create_task(self._hold(manager))
        self._task.add_done_callback(self._finished)

    def _signal(self, error: BaseException | None) -> None:
        if not self.entered.done():
            self._task.cancel()
        if not self._leave.done():
            self._leave.set_result(error)

    def _finished(self, task: asyncio.Task[None]) -> None:
        if not self.exited.done():
            self.exited.set_result(None)

    async def _hold(self, manager: AbstractAsyncContextManager[T]) -> None:
        error = None
        try:
            async with manager as value:
                self.variables = copy_context()
                self.entered.set_result(value)
                if (error := await asyncio.wrap_future(self._leave)) is not None:
                    raise error
        except BaseException as raised:  # It belongs to the waiting thread, not to the loop.
            if not self.entered.done():
                self.entered.set_exception(raised)
            elif raised is not error:
                self.exited.set_exception(raised)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """The loop of this thread, if a task of it is running. Greenlets share their thread's loop."""
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return None
    return loop if asyncio.current_task(loop) is not None else None


def can_wait_for(loop: asyncio.AbstractEventLoop) -> bool:
    """Whether this thread can block on ``loop`` without a deadlock."""
    return loop.is_running() and loop is not running_loop()


def run_coroutine(coroutine: Coroutine[Any, Any, T], loop: asyncio.AbstractEventLoop | None) -> T:
    """Run a coroutine to its end: on ``loop`` if this thread can wait for it, else on a new one."""
    if loop is not None and can_wait_for(loop):
        return asyncio.run_coroutine_threadsafe(captured(coroutine), loop).result()()
    if running_loop() is None:
        return run_on_new_loop(coroutine)
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, asyncio.run, coroutine).result()


def run_on_new_loop(coroutine: Coroutine[Any, Any, T]) -> T:
    """``asyncio.run``, also in a greenlet."""
    return asyncio.run(_with_wakeups(coroutine) if any(map(is_patched, LIBRARIES)) else coroutine)


async def _with_wakeups(coroutine: Coroutine[Any, Any, T]) -> T:
    """Other greenlets look like the loop's own thread, so Python 3.14 does not wake the loop for
    their results."""
    if isinstance(loop := asyncio.get_running_loop(), asyncio.BaseEventLoop):
        vars(loop)["call_soon"] = loop.call_soon_threadsafe
    return await coroutine


async def captured(coroutine: Coroutine[Any, Any, T]) -> Callable[[], T]:
    """Keep the coroutine's exception away from the loop, which ``SystemExit`` would stop."""
    outcome: Future[T] = Future()
    try:
        outcome.set_result(await coroutine)
    except BaseException as error:
        outcome.set_exception(error)
    return outcome.result


@types.coroutine
def in_context(variables: Context, coroutine: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
    """Await a coroutine with these context variables, in the calling asyncio task."""
    step: Callable[[Any], Any] = coroutine.send
    value: Any = None
    while True:
        try:
            awaited = variables.run(step, value)
        except StopIteration as end:
            result: T = end.value
            return result
        try:
            step, value = coroutine.send, (yield awaited)
        except BaseException as error:
            step, value = coroutine.throw, error
