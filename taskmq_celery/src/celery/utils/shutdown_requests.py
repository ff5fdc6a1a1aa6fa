"""Let application code in any thread stop the worker by raising ``SystemExit``.

Celery runs timers, handlers and control commands in its main thread, where that exception ends the
worker. Here they run in several threads, where it would end only that thread.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ("listening", "request_shutdown", "shutdown_on_exit")

_listeners: list[tuple[int, Callable[[SystemExit], None]]] = []
"""The stop callbacks, each with its pid, because a forked child inherits the list."""


@contextmanager
def listening(stop: Callable[[SystemExit], None]) -> Iterator[None]:
    """Pass this process's shutdown requests to ``stop``."""
    listener = os.getpid(), stop
    _listeners.append(listener)
    try:
        yield
    finally:
        _listeners.remove(listener)


def request_shutdown(error: SystemExit) -> bool:
    """Stop the workers of this process. Returns whether there are any."""
    listeners = [stop for pid, stop in _listeners if pid == os.getpid()]
    for stop in listeners:
        stop(error)
    return bool(listeners)


@contextmanager
def shutdown_on_exit() -> Iterator[None]:
    """Turn ``SystemExit`` into a shutdown request. Without a worker, it propagates."""
    try:
        yield
    except SystemExit as error:
        if not request_shutdown(error):
            raise
