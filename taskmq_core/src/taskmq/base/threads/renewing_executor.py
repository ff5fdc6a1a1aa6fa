"""A default executor for an event loop, whose threads renew their database connections."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

__all__ = ["RenewingExecutor", "renewals"]

P = ParamSpec("P")
R = TypeVar("R")

renewals: set[Callable[[], None]] = set()
"""Called in the thread before and after each call. Connections belong to threads, not to an app."""


class RenewingExecutor(ThreadPoolExecutor):
    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        def run() -> R:
            _renew()
            try:
                return fn(*args, **kwargs)
            finally:
                _renew()

        return super().submit(run)


def _renew() -> None:
    for renew in tuple(renewals):
        renew()
