"""Let callbacks on the hub call ``asyncio.get_event_loop()``, as they can in a main thread."""

from __future__ import annotations

import os
import sys
import warnings
from functools import partial

from celery.worker.eventloop import EventLoop

__all__ = ("lend_asyncio_loop",)


def lend_asyncio_loop(hub: EventLoop, *, is_in_use: bool) -> None:
    """Give the hub the main thread's loop, or a new one if tasks run in the main thread.

    Call it after the pool has forked, because it may create that loop.
    """
    if "asyncio" not in sys.modules:
        return
    import asyncio

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        try:
            loop = asyncio.new_event_loop() if is_in_use else asyncio.get_event_loop()
        except RuntimeError:  # it has no loop, so a callback would get this error in Celery too
            return
    hub.on_start = partial(asyncio.set_event_loop, loop)
    if sys.version_info < (3, 12) and hasattr(os, "register_at_fork"):
        # As later Pythons do: a child that a callback forks must not share the loop.
        policy = type(asyncio.get_event_loop_policy())
        os.register_at_fork(after_in_child=lambda: asyncio.set_event_loop_policy(policy()))
