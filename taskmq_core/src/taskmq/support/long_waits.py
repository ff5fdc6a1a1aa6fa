"""Tell a bounded thread pool that one of its threads waits for other jobs or for the store."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

__all__ = ["long_wait", "this_thread"]


class _ThisThread(threading.local):
    uncounted: Callable[[], AbstractContextManager[None]] = nullcontext
    """The pool sets it in each of its threads."""


this_thread = _ThisThread()


def long_wait() -> AbstractContextManager[None]:
    """In this block the thread does not count towards its pool's limit, because the work that it
    waits for may need a thread too."""
    return this_thread.uncounted()
