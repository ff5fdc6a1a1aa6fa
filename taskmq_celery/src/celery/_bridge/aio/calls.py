"""Make Celery's blocking calls for a coroutine, in threads that stand in for the caller's."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, TypeVar

from celery import _state
from celery._bridge.execution.coroutines import caller_loop, current_run

from .body import portable_context

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["call_in_thread"]

T = TypeVar("T")

MAX_THREADS = 8


class _Executor(threading.local):
    """Each calling thread has its own helpers, because they use its ``rpc://`` reply queue."""

    pid: int | None = None
    threads: ThreadPoolExecutor


_executor = _Executor()


def _new_executor(size: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(size, "celery-call", _state.act_for, (_state.thread_id(),))


async def call_in_thread(app: Celery, call: Callable[[], T]) -> T:
    """Await ``call``, which sees the caller's current app, task and context variables."""
    loop, variables = asyncio.get_running_loop(), portable_context()
    variables.run(caller_loop.set, loop)
    current_app = _state._tls.current_app
    will_block = current_run.get() is None and _state.task_join_will_block()

    def as_caller() -> T:
        _state._tls.current_app = current_app
        _state._set_task_join_will_block(will_block)
        return variables.run(call)

    if app.conf.task_always_eager:  # The task runs in the thread, and may send further tasks.
        executor = _new_executor(1)
    else:
        if _executor.pid != os.getpid():
            _executor.pid, _executor.threads = os.getpid(), _new_executor(MAX_THREADS)
        executor = _executor.threads
    return await loop.run_in_executor(executor, as_caller)
