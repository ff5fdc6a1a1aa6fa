"""Worker pools: run jobs inline, or in threads, processes, coroutines or greenlets."""

from __future__ import annotations

import importlib
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from taskmq.base.threads.greenlets import LIBRARIES
from taskmq.errors import ConfigError
from taskmq.plugins import PREFIX

from .base import Done, Execute, Pool, RunningJob, Setting
from .green import GreenPool
from .mixed import MixedPool
from .solo import SoloPool
from .threads import ThreadPool

if TYPE_CHECKING:
    import asyncio

    from .aio import AsyncioPool

__all__ = [
    "POOLS",
    "Done",
    "Execute",
    "Pool",
    "RunningJob",
    "Setting",
    "SoloPool",
    "ThreadPool",
    "make_default_pool",
    "make_pool",
]

POOLS: dict[str, Callable[[int], Pool]] = {"solo": SoloPool, "threads": ThreadPool}
ASYNCIO, PROCESSES = "asyncio", "processes"


def make_pool(kind: str, concurrency: int, setting: Setting | None = None) -> Pool:
    """Create a pool by its configured name. Raises `ConfigError` for an unknown name.

    ``setting`` is required by the pools that need the app or its configuration.
    """
    limit = None if setting is None else setting.config.thread_limit
    if setting is not None and limit is not None:
        concurrency = _slots_within(limit, kind, concurrency, setting)
    if kind.startswith(PREFIX) and setting is not None:
        return _plugin_pool(kind, concurrency, setting)
    if kind == PROCESSES and setting is not None:
        return _process_pool(concurrency, setting)
    if kind == "solo" and setting is not None:
        return SoloPool(concurrency, setting.is_stopping)
    if kind in LIBRARIES and setting is not None:
        return GreenPool(kind, concurrency, setting)
    if kind == ASYNCIO and setting is not None and setting.executor is not None:
        from .aio import AsyncioPool  # imports asyncio, which other pools do not need

        factory = _event_loop_factory(setting.config.event_loop)
        return AsyncioPool(concurrency, setting.executor, factory, setting.runtime.host_loop, limit)
    try:
        return POOLS[kind](concurrency)
    except KeyError:
        raise ConfigError(f"unknown pool {kind!r} (available: {', '.join(POOLS)})") from None


def make_default_pool(kind: str, concurrency: int, setting: Setting) -> Pool:
    """The pool of a worker that names none. ``kind`` is ``threads`` or ``asyncio``."""
    local = cast("ThreadPool | AsyncioPool", make_pool(kind, concurrency, setting))
    return MixedPool(local, setting)


def _slots_within(thread_limit: int, kind: str, concurrency: int, setting: Setting) -> int:
    """Raises `ConfigError` if the pool would run more plain tasks at once than the limit."""
    if kind == "threads":
        return min(concurrency, thread_limit)
    most = max(concurrency, *(setting.config.autoscale or (0,)))
    if kind not in (ASYNCIO, "solo") and most > thread_limit:
        raise ConfigError(
            f"thread_limit={thread_limit} applies to the asyncio and threads pools, but pool "
            f"{kind!r} would run {most} jobs at once: lower concurrency, or raise --thread-limit"
        )
    return concurrency


def _event_loop_factory(kind: str) -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        module = importlib.import_module(kind)
    except ModuleNotFoundError:
        raise ConfigError(f"event_loop {kind!r} is not installed: pip install {kind}") from None
    factory: Callable[[], asyncio.AbstractEventLoop] = module.new_event_loop
    return factory


def _plugin_pool(kind: str, concurrency: int, setting: Setting) -> Pool:
    make = setting.runtime.plugins.pool_factory(kind)
    try:
        pool: Pool = make(concurrency, setting)
    except ConfigError:
        raise
    except Exception as error:
        text = f"{type(error).__name__}: {error}"
        raise ConfigError(f"pool {kind!r} cannot be created: {text}") from error
    return pool


def _process_pool(concurrency: int, setting: Setting) -> Pool:
    if not hasattr(os, "fork"):
        raise ConfigError("pool 'processes' needs Unix: use --pool threads, and start more workers")
    from .processes import ProcessPool  # other pools need not load it

    return ProcessPool(concurrency, setting)
