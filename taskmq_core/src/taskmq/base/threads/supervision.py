"""Stop the workers of this process when a thread that they need dies.

Each thread handles the errors that it expects, such as a lost connection. Any other error leaves
its state unknown, so the worker exits and its service manager starts a new one.

A store's threads serve every worker of the process, so a failure is reported to all of them.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial

from taskmq.errors import TaskmqError

__all__ = [
    "PartFailed",
    "SupervisedThread",
    "check_watched",
    "report_failure",
    "supervised",
    "supervising",
    "watch",
]

logger = logging.getLogger("taskmq.worker")


class PartFailed(TaskmqError):
    """A thread or helper process of a worker has died."""

    def __init__(self, part: str, cause: BaseException, *, can_drain: bool = True) -> None:
        super().__init__(f"the worker cannot run without {part}, which failed: {cause!r}")
        self.__cause__ = cause
        self.can_drain = can_drain
        """Whether running jobs can still finish and be settled."""


_supervisors: list[Callable[[PartFailed], object]] = []
_watched: dict[Callable[[], bool], str] = {}
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_watched.clear)
    os.register_at_fork(after_in_child=_supervisors.clear)


@contextmanager
def supervising(on_failure: Callable[[PartFailed], object]) -> Iterator[None]:
    """Call ``on_failure``, in the failing thread, for each part that dies during the block."""
    _supervisors.append(on_failure)
    try:
        yield
    finally:
        if on_failure in _supervisors:  # a fork has cleared the list
            _supervisors.remove(on_failure)


def report_failure(part: str, cause: BaseException, *, can_drain: bool = True) -> bool:
    """Log that ``part`` has died, and stop the workers. Returns whether there are any."""
    supervisors = list(_supervisors)
    if not supervisors:
        return False
    failure = PartFailed(part, cause, can_drain=can_drain)
    try:
        logger.critical("%s", failure, exc_info=cause)
    finally:  # a broken log handler may be the cause
        for on_failure in supervisors:
            on_failure(failure)
    return True


@contextmanager
def supervised(part: str, *, can_drain: bool = True) -> Iterator[None]:
    """Report any exception of the block as the death of ``part``. Without a worker, raise it."""
    try:
        yield
    except BaseException as error:  # SystemExit ends a thread silently
        if not report_failure(part, error, can_drain=can_drain):
            raise


def watch(part: str, is_alive: Callable[[], bool]) -> Callable[[], object]:
    """Supervise a process or a library's thread by polling. Call the result before ending it."""
    _watched[is_alive] = part
    return partial(_watched.pop, is_alive, None)


def check_watched() -> None:
    """Report the watched parts that have died. A running worker calls this regularly."""
    for is_alive, part in list(_watched.items()):
        if not is_alive() and _watched.pop(is_alive, ""):
            report_failure(part, RuntimeError("it has ended"))


class SupervisedThread(threading.Thread):
    """A daemon thread whose death by an exception stops the worker. It may end by returning.

    Pass ``can_drain=False`` if running jobs depend on it: the worker then does not wait for them.
    """

    def __init__(
        self,
        target: Callable[..., object],
        name: str,
        args: Iterable[object] = (),
        *,
        can_drain: bool = True,
    ) -> None:
        super().__init__(target=target, name=name, args=tuple(args), daemon=True)
        self._can_drain = can_drain

    def run(self) -> None:
        with supervised(f"its thread {self.name}", can_drain=self._can_drain):
            super().run()
