"""A test's worker with the asyncio pool. Its jobs see what the test sees."""

from __future__ import annotations

import asyncio
import queue
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, TypeVar

from taskmq.app import App
from taskmq.base.threads.event_loops import can_wait_for, run_coroutine
from taskmq.base.threads.store_threads import run_call
from taskmq.execution.executor import Executor
from taskmq.execution.frameworks import DEFAULT, caller_loop, framework_of
from taskmq.pools import Pool, Setting
from taskmq.pools.aio import AsyncioPool
from taskmq.worker import Worker

__all__ = ["LoopOfTest", "in_new_thread", "wait_for"]

T = TypeVar("T")
InThread = Callable[[Callable[[], Any]], Awaitable[Any]]

_waiting_thread: ContextVar[InThread | None] = ContextVar("taskmq_test_thread", default=None)
"""Awaits a call in the thread that is blocked in `wait_for`."""


class LoopOfTest:
    """The running event loop, with its context variables and the thread for plain jobs."""

    def __init__(self, in_thread: InThread | None) -> None:
        self.loop = asyncio.get_running_loop()
        self.in_thread = in_thread
        self.variables = copy_context()
        self.variables.run(caller_loop.set, self.loop)

    @classmethod
    async def current(cls, app: App) -> LoopOfTest:
        framework = framework_of(app._runtime)
        await framework.share_connections()
        return cls(_waiting_thread.get() if framework is DEFAULT else framework.call)

    def worker_class(self) -> type[Worker]:
        """Its workers use this loop. Run them in another thread."""
        test = self

        class WorkerOnLoop(Worker):
            def _make_pool(self, kind: str, slots: int, setting: Setting) -> Pool:
                return _Pool(slots, setting.executor or Executor(setting.runtime), test)

        return WorkerOnLoop


class _Pool(AsyncioPool):
    def __init__(self, slots: int, executor: Executor, test: LoopOfTest) -> None:
        super().__init__(slots, executor, host_loop=test.loop)
        self._test = test
        self._calls: set[asyncio.Future[Any]] = set()

    def _new_context(self) -> Context:
        return self._test.variables.copy()

    def _run_plain(self, job: Callable[[], None]) -> None:
        if (in_thread := self._test.in_thread) is None:
            super()._run_plain(job)
            return
        self._threads.busy += 1
        call = self._new_context().run(lambda: asyncio.ensure_future(in_thread(job)))
        self._calls.add(call)  # The loop keeps only weak references.
        call.add_done_callback(self._calls.discard)


def wait_for(
    coroutine: Coroutine[Any, Any, T], app: App, find_loop: Callable[[], asyncio.AbstractEventLoop]
) -> T:
    """Run a coroutine beside this thread, and meanwhile the plain jobs of its worker in it."""
    framework = framework_of(app._runtime)
    if framework is not DEFAULT:  # It brings plain calls back to this thread itself.
        return framework.run(coroutine, None)
    calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()

    def in_this_thread(call: Callable[[], Any]) -> Awaitable[Any]:
        future: Future[Any] = Future()
        calls.put(partial(_complete, future, call))
        return asyncio.wrap_future(future)

    host = app._runtime.host_loop
    loop = host if host is not None and can_wait_for(host) else find_loop()
    variables = copy_context()
    variables.run(_waiting_thread.set, in_this_thread)
    outcome = in_new_thread(partial(variables.run, run_coroutine, coroutine, loop))
    outcome.add_done_callback(lambda _: calls.put(None))
    while (call := calls.get()) is not None:
        call()
    return outcome.result()


def in_new_thread(call: Callable[[], T]) -> Future[T]:
    """The thread is a daemon, so that a job that hangs cannot keep the test run alive."""
    future: Future[T] = Future()
    threading.Thread(target=_complete, args=(future, call), name="taskmq-test", daemon=True).start()
    return future


def _complete(future: Future[T], call: Callable[[], T]) -> None:
    report = run_call(call, future)
    report()
