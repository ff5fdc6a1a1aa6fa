"""Run ``async def`` tasks from synchronous code.

The tracer is a generator, a `Steps`: it yields the coroutine of the task's body, and receives its
result or exception. `run_steps` drives it in the calling thread. The asyncio pool drives it without
holding a thread while the body runs; see `celery._bridge.aio.task_run`. There the tracer may be
on the event loop, and yields ``None`` to continue in a thread.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable, Coroutine, Generator
from contextlib import nullcontext
from contextvars import ContextVar
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias, TypeVar

import taskmq

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from celery.app.base import Celery

__all__ = (
    "Steps",
    "caller_loop",
    "current_run",
    "defer_if_on_loop",
    "finish_hook",
    "in_thread",
    "is_async_task",
    "leave_loop",
    "raisable",
    "run_body",
    "run_coroutine",
    "run_steps",
)

T = TypeVar("T")

Steps: TypeAlias = Generator[Coroutine[Any, Any, Any] | None, Any, Any]


class PoolRun(Protocol):
    """One run of an async task in the asyncio pool."""

    loop: AbstractEventLoop

    def is_on_loop(self) -> bool:
        """Whether the caller runs in the event loop's thread."""

    def holds_this_thread(self) -> bool:
        """Whether the caller is the thread that stays with this run."""

    def wait_for_body(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        """Run the body on the loop, with the run's limits, and block until it ends."""

    def defer(self, call: Callable[[], object], key: object = None) -> None:
        """Make a blocking call in a thread, before the run's outcome is recorded."""


current_run: ContextVar[PoolRun | None] = ContextVar("current_run", default=None)
caller_loop: ContextVar[AbstractEventLoop | None] = ContextVar("caller_loop", default=None)
"""The loop of the coroutine that awaits this call, such as ``adelay`` in eager mode."""

_green_lock = threading.RLock()
"""All greenlets share one system thread, which can run one event loop at a time."""


class _CarriedStopIteration(BaseException):
    """Carries a task's ``StopIteration`` out of a generator, which would replace it."""


def raisable(error: BaseException) -> BaseException:
    """What `Steps` must raise so that `run_steps` raises ``error``."""
    return _CarriedStopIteration(error) if isinstance(error, StopIteration) else error


def run_steps(app: Celery, steps: Steps) -> Any:
    """Drive ``steps`` to their end in this thread, and return their value."""
    try:
        coroutine = next(steps)
        while True:
            try:
                value = None if coroutine is None else run_body(app, coroutine)
            except BaseException as error:
                coroutine = steps.throw(error)
            else:
                coroutine = steps.send(value)
    except StopIteration as end:
        return end.value
    except _CarriedStopIteration as carried:
        stop: StopIteration = carried.args[0]
    raise stop


def leave_loop() -> Steps:
    """Before a step that may block: continue in a thread, if this is the asyncio pool's loop."""
    run = current_run.get()
    if run is not None and run.is_on_loop():
        yield None


def is_async_task(task: Any) -> bool:
    """Whether the body of a Celery task is ``async def``, under any decorators."""
    if (native := getattr(task, "native", None)) is not None and isinstance(native, taskmq.Task):
        return native._taskmq_spec.is_async
    is_async = inspect.iscoroutinefunction
    return any(is_async(inspect.unwrap(each, stop=is_async)) for each in (task.run, task.__call__))


def run_body(app: Celery, coroutine: Coroutine[Any, Any, Any]) -> Any:
    """`run_coroutine` for the body of a task, which the asyncio pool can interrupt."""
    run = current_run.get()
    if run is not None and run.holds_this_thread():
        return run.wait_for_body(coroutine)
    return run_coroutine(app, coroutine)


def run_coroutine(app: Celery, value: Any) -> Any:
    """Run a coroutine on the loop of the caller or the worker, or else on a new one.

    Inside a running loop it is returned for the caller to await. So is any other value.
    """
    if type(value) is not CoroutineType:
        return value
    import asyncio  # slow to import

    from taskmq.base.threads.event_loops import run_on_new_loop

    with _green_lock if app._is_green_worker else nullcontext():
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            return value
        loop = caller_loop.get() or app._worker_loop
        if loop is None or not loop.is_running():
            return run_on_new_loop(value)
    from celery._bridge.aio.body import run_on_loop

    return run_on_loop(loop, value)


async def in_thread(app: Celery, call: Callable[[], T], *, is_plain_publish: bool = False) -> T:
    """Await a blocking call of Celery's API; see `celery._bridge.aio.calls`."""
    from celery._bridge.aio.calls import call_in_thread  # loads asyncio

    return await call_in_thread(app, call, is_plain_publish=is_plain_publish)


def finish_hook(app: Celery, returned: Any) -> None:
    """Run the coroutine of an ``async def`` hook, if this worker has an event loop."""
    if app._worker_loop is not None:
        run_coroutine(app, returned)


def defer_if_on_loop(call: Callable[[], object], key: object = None) -> bool:
    """On the asyncio pool's loop, hand a blocking call to a thread. Elsewhere, return false."""
    run = current_run.get()
    if run is None or not run.is_on_loop():
        return False
    run.defer(call, key)
    return True
