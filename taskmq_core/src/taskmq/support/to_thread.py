"""Run a blocking call in a thread, for the async API."""

from __future__ import annotations

from collections.abc import Callable
from typing import ParamSpec, TypeVar

__all__ = ["in_thread"]

P = ParamSpec("P")
R = TypeVar("R")


async def in_thread(function: Callable[P, R], *args: P.args, **kwargs: P.kwargs) -> R:
    """Await ``function`` in asyncio's default executor."""
    import asyncio  # imported lazily: it costs four MiB, and sync programs do not need it

    return await asyncio.to_thread(function, *args, **kwargs)
