"""Keep the lifespans of worker hooks open while a process runs jobs."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from taskmq.base.threads.bounded_waits import capped
from taskmq.errors import ConfigError
from taskmq.execution.frameworks import worker_loops

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from concurrent.futures import Future

    from taskmq.base.threads.event_loops import ContextOnLoop, LoopThread
    from taskmq.client.runtime import Runtime
    from taskmq.hooks import WorkerHook

__all__ = ["Lifespans"]

logger = logging.getLogger("taskmq.worker")

POLL_INTERVAL = 0.1
"""Seconds between checks for a stop request during a slow startup."""


class Lifespans:
    """Enters each `WorkerHook.lifespan` in order, and exits them in reverse. Their event loop also
    runs the async hooks of plain tasks."""

    def __init__(self, runtime: Runtime, hooks: Sequence[WorkerHook]) -> None:
        self._runtime = runtime
        self._hooks = hooks
        self._open: list[ContextOnLoop[object]] = []
        self._loop: AbstractEventLoop | None = None
        self._thread: LoopThread | None = None
        self._starting = threading.Lock()

    def start(
        self, loop: AbstractEventLoop | None = None, give_up: Callable[[], bool] = lambda: False
    ) -> None:
        """Enter the lifespans on ``loop``, or on a loop in a new thread. Raises `ConfigError`."""
        self._loop = loop
        worker_loops.append((self._runtime, self._find_loop))
        for hook in self._hooks:
            if (manager := hook.lifespan(self._runtime.app)) is None:
                continue
            from taskmq.base.threads.event_loops import ContextOnLoop  # loads asyncio

            held = ContextOnLoop(self._find_loop(), manager)
            self._open.append(held)
            while not _finishes(held.entered, POLL_INTERVAL):
                if give_up():
                    raise ConfigError("the worker was stopped during the application's startup")
            if (error := held.entered.exception()) is not None:
                raise ConfigError(f"the application's startup failed: {_text(error)}") from error

    def _find_loop(self) -> AbstractEventLoop:
        from taskmq.base.threads.event_loops import LoopThread  # loads asyncio

        with self._starting:
            if self._loop is None:
                self._thread = LoopThread()
                self._loop = self._thread.loop
            return self._loop

    def stop(self, timeout: float) -> None:
        """Exit the lifespans, waiting up to ``timeout`` seconds for each. Failures are logged."""
        while self._open:
            exited = self._open.pop().leave()
            if not _finishes(exited, timeout):
                logger.warning("the application's shutdown did not finish in %g s", timeout)
            elif (error := exited.exception()) is not None:
                logger.error("the application's shutdown failed", exc_info=error)
        with suppress(ValueError):
            worker_loops.remove((self._runtime, self._find_loop))
        if self._thread is not None:
            self._thread.close()
        self._loop = self._thread = None


def _finishes(future: Future[Any], timeout: float) -> bool:
    from concurrent.futures import wait  # imported lazily: most workers have no lifespan

    return not wait([future], capped(timeout)).not_done


def _text(error: BaseException) -> str:
    """Describe an error, or the errors inside it if it is an exception group."""
    if grouped := getattr(error, "exceptions", None):
        return "; ".join(map(_text, grouped))
    return f"{type(error).__name__}: {error}"
