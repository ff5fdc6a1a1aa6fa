"""Set things up on first use, when several threads may get there together."""

from __future__ import annotations

import functools
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Hashable
from types import FrameType
from typing import TYPE_CHECKING, Any, TypeVar, cast

__all__ = ["SetupLock", "cached_property", "driver_imports", "once"]

F = TypeVar("F", bound=Callable[..., Any])

POLL_INTERVAL = 0.001
IMPORT_WAIT, MAX_WAIT = 5.0, 60.0
"""Seconds that a thread waits for a `SetupLock` during an import, and otherwise."""
STILL_SETTING_UP = (
    "another thread is still setting up the app and may be waiting for this one, which goes on "
    "without it. Use the app once before you start threads"
)


class _Holder:
    def __init__(self) -> None:
        # gevent may replace the function while the lock is held, so keep this one.
        self._get_ident = threading.get_ident
        self._thread = self._get_ident()
        self.depth = 1
        self.admitted: set[int] = set()

    @property
    def is_caller(self) -> bool:
        return self._get_ident() == self._thread


class SetupLock:
    """A reentrant lock for set-up code, which may import and run the application's modules.

    It polls, so it also works between greenlets if it was created before gevent's patches. In a
    forked child it is free. The holder may be waiting for the very thread that wants the lock, most
    often for a module that it is importing. To end such a deadlock, that thread logs a warning
    after a while and enters, as a reentrant call would.
    """

    def __init__(self) -> None:
        self._holders: dict[int, _Holder] = {}  # by process id

    @property
    def is_held(self) -> bool:
        return bool(self._holders) and os.getpid() in self._holders

    def __enter__(self) -> None:
        candidate, deadline = _Holder(), None
        while (holder := self._holders.setdefault(os.getpid(), candidate)) is not candidate:
            if holder.is_caller:
                holder.depth += 1
                return
            if threading.get_ident() in holder.admitted:
                return
            if deadline is None:
                deadline = time.monotonic() + (IMPORT_WAIT if _is_importing() else MAX_WAIT)
            elif time.monotonic() >= deadline:
                logging.getLogger("taskmq.app").warning(STILL_SETTING_UP)
                holder.admitted.add(threading.get_ident())
                return
            time.sleep(POLL_INTERVAL)

    def __exit__(self, *exc_info: object) -> None:
        holder = self._holders.get(os.getpid())
        if holder is not None and holder.is_caller:
            holder.depth -= 1
            if not holder.depth:
                del self._holders[os.getpid()]


driver_imports = SetupLock()
"""Hold it to import a store's code. Python may give a partly initialized module to threads that
enter one package through different modules."""


def _is_importing() -> bool:
    """Whether this thread is running the top level of an imported module."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == "importlib._bootstrap":
            return True
        frame = frame.f_back
    return False


def once(function: F) -> F:
    """Like ``functools.cache``, but the function also runs only once if threads call it together.
    After an exception, the next call tries again."""
    results: dict[Hashable, object] = {}
    lock = SetupLock()

    @functools.wraps(function)
    def call(*args: Hashable) -> object:
        if args not in results:
            with lock:
                if args not in results:
                    results[args] = function(*args)
        return results[args]

    return cast("F", call)


if TYPE_CHECKING:
    from functools import cached_property
else:

    class cached_property(functools.cached_property):  # noqa: N801  # a decorator
        """Gives all threads the first value that was computed, and discards the others.

        The standard one does not since Python 3.12. Before that, it takes a lock that a fork
        can inherit in the locked state.
        """

        def __get__(self, instance, owner=None):
            if instance is None:
                return self
            values = vars(instance)
            if self.attrname in values:  # a subclass reads it through super()
                return values[self.attrname]
            return values.setdefault(self.attrname, self.func(instance))
