"""Thread-local resources, such as database connections, in the threads that serve coroutines."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from enum import IntEnum
from typing import ParamSpec, TypeVar

__all__ = ["Pin", "RenewingExecutor", "ThreadResources", "current_resources", "use_resources"]

P = ParamSpec("P")
R = TypeVar("R")


class Pin(IntEnum):
    """Why a job's next call needs the same thread. Only a cursor lets other jobs use it too."""

    NONE = 0
    CURSOR = 1
    SESSION = 2
    TRANSACTION = 3


class ThreadResources:
    """Manages the calling thread's resources. This base class has none."""

    def renew(self) -> None:
        """Close the resources that are broken or too old, unless they are in use."""

    def after_call(self, job: object) -> Pin:
        """A call of ``job`` has ended. Return what it has left open."""
        return Pin.NONE

    def release(self, job: object) -> None:
        """Discard what ``job`` has left open, and `renew`."""

    def close(self) -> None:
        """Close everything, because the thread ends."""

    def waiting_caller(self) -> Executor | None:
        """The executor of a thread that is blocked until the running coroutine ends, if any."""
        return None


_resources = ThreadResources()


def current_resources() -> ThreadResources:
    return _resources


def use_resources(resources: ThreadResources) -> None:
    """Replace the manager for the whole process."""
    global _resources  # the resources belong to threads, not to an app
    _resources = resources


class RenewingExecutor(ThreadPoolExecutor):
    """A default executor for an event loop. It renews a thread's resources around each call."""

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        def run() -> R:
            _resources.renew()
            try:
                return fn(*args, **kwargs)
            finally:
                _resources.after_call(self)
                _resources.renew()

        return super().submit(run)
