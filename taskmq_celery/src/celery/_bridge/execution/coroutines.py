"""Run the body of an ``async def`` task."""

from __future__ import annotations

import threading
from collections.abc import Coroutine
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("run_coroutine",)

_green_lock = threading.RLock()
"""All greenlets share one system thread, which can run one event loop at a time."""


def run_coroutine(app: Celery, coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run it in a new event loop. Inside a running loop it is returned for the caller to await."""
    import asyncio  # slow to import

    with _green_lock if app._is_green_worker else nullcontext():
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            return coroutine
        return asyncio.run(coroutine)
