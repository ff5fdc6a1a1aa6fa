"""Call one dependency provider, of any kind, from a sync or an async job."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from taskmq.base.threads.event_loops import ContextOnLoop, LoopThread, can_wait_for

__all__ = ["Provider", "constant"]

THREADS = ThreadPoolExecutor(sys.maxsize, thread_name_prefix="taskmq-provider")
"""Grows on demand, up to the worker's concurrency. With a fixed size, providers that wait for a
database connection could occupy the threads that teardown needs to free one."""


class Provider:
    """A function, class or generator, sync or async, that makes a dependency's value.

    A generator sees the job's exception at its ``yield`` and cannot hide it from other generators.
    With ``blocks``, an async job calls a sync provider in a thread.
    """

    def __init__(self, function: Callable[..., Any], *, blocks: bool = False) -> None:
        self._blocks = blocks
        self._call: Callable[..., Any] = function
        self.is_async = self.has_teardown = False
        if _is(inspect.isasyncgenfunction, function):
            self._call = asynccontextmanager(function)
            self.is_async = self.has_teardown = True
        elif _is(inspect.isgeneratorfunction, function):
            self._call = contextmanager(function)
            self.has_teardown = True
        else:
            self.is_async = _is(inspect.iscoroutinefunction, function)

    def enter(
        self,
        stack: ExitStack | AsyncExitStack,
        arguments: dict[str, Any],
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> Any:
        """Make the value in this thread; an async provider runs on ``loop``."""
        if self.is_async:
            return self._enter_on_loop(stack, arguments, loop)
        if not self.has_teardown:
            return self._call(**arguments)
        manager = self._call(**arguments)
        value = manager.__enter__()
        stack.push(partial(_exit, manager))
        return value

    async def aenter(self, stack: AsyncExitStack, arguments: dict[str, Any]) -> Any:
        """Make the value in a coroutine."""
        if not self.is_async:
            if self._blocks:
                return await self._enter_in_thread(stack, arguments)
            return self.enter(stack, arguments)
        if not self.has_teardown:
            return await self._call(**arguments)
        manager = self._call(**arguments)
        value = await manager.__aenter__()
        stack.push_async_exit(partial(_aexit, manager))
        return value

    async def _enter_in_thread(self, stack: AsyncExitStack, arguments: dict[str, Any]) -> Any:
        """A thread cannot be cancelled. If the job is, teardown first waits for the setup."""
        loop, variables, opened = asyncio.get_running_loop(), copy_context(), ExitStack()
        setup = loop.run_in_executor(THREADS, variables.run, self.enter, opened, arguments)

        async def tear_down(*error: Any) -> None:
            with suppress(Exception):  # The job has seen it, or was cancelled before.
                await setup
            await loop.run_in_executor(THREADS, variables.run, opened.__exit__, *error)

        if self.has_teardown:
            stack.push_async_exit(tear_down)
        return await asyncio.shield(setup)

    def _enter_on_loop(
        self,
        stack: ExitStack | AsyncExitStack,
        arguments: dict[str, Any],
        loop: asyncio.AbstractEventLoop | None,
    ) -> Any:
        if loop is None or not can_wait_for(loop):
            thread = LoopThread()
            stack.callback(thread.close)
            loop = thread.loop
        held = ContextOnLoop(loop, self._opened(arguments))
        stack.push(lambda kind, error, traceback: held.leave(error).result())
        value = held.entered.result()
        _adopt(held.variables)
        return value

    @asynccontextmanager
    async def _opened(self, arguments: dict[str, Any]) -> AsyncIterator[Any]:
        async with AsyncExitStack() as stack:
            yield await self.aenter(stack, arguments)


def constant(value: Any) -> Provider:
    """A provider of a fixed value."""
    return Provider(lambda: value)


def _is(kind: Callable[[Any], bool], function: Any) -> bool:
    """Apply an `inspect` predicate through partials, decorators and callable instances."""
    while isinstance(function, partial):
        function = function.func
    if inspect.isclass(function):
        return False
    if not inspect.isroutine(function):
        function = type(function).__call__
    return kind(function) or kind(inspect.unwrap(function))


def _exit(manager: Any, *error: Any) -> None:
    manager.__exit__(*error)


async def _aexit(manager: Any, *error: Any) -> None:
    await manager.__aexit__(*error)


def _adopt(variables: Context) -> None:
    """Let the job see the context variables that an async provider has set."""
    for variable, value in variables.items():
        variable.set(value)
