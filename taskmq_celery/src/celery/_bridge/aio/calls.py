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
from celery._bridge.publishing.hooks import is_observed

from .body import portable_context

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["call_in_thread"]

T = TypeVar("T")

MAX_THREADS = 8
MAX_PUBLISHING_THREADS = 64
"""For publishes that run none of the program's hooks. Those would open a database connection for
each thread; these only wait, and share their round trips."""


class _Executor(threading.local):
    """Each calling thread has its own helpers, because they use its ``rpc://`` reply queue."""

    pid: int | None = None
    threads: ThreadPoolExecutor
    publishers: ThreadPoolExecutor


_executor = _Executor()


def _new_executor(size: int) -> ThreadPoolExecutor:
    return ThreadPoolExecutor(size, "celery-call", _state.act_for, (_state.thread_id(),))


async def call_in_thread(
    app: Celery, call: Callable[[], T], *, is_plain_publish: bool = False
) -> T:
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
            _executor.publishers = _new_executor(MAX_PUBLISHING_THREADS)
        has_no_hook = is_plain_publish and not (is_observed() or app.amqp.has_router_function)
        executor = _executor.publishers if has_no_hook else _executor.threads
    return await loop.run_in_executor(executor, as_caller)
