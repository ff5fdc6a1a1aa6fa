"""Run threads concurrently, with a deadline, and propagate their exceptions."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from .checks import BrokenPromise

__all__ = ["TIMEOUT", "together"]

TIMEOUT = 30.0
"""Seconds for one wait."""
HANG_TIMEOUT = 300.0
"""Seconds for all of a thread's work, which can be thousands of calls to a slow store."""


def together(body: Callable[[int], None], count: int) -> None:
    """Run ``body(0)`` to ``body(count - 1)`` at the same time. Raises the first exception of any
    thread, or `BrokenPromise` if one does not finish in time."""
    errors: list[BaseException] = []

    def guarded(number: int) -> None:
        try:
            body(number)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=guarded, args=(n,), daemon=True) for n in range(count)]
    for thread in threads:
        thread.start()
    deadline = time.monotonic() + HANG_TIMEOUT
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    if errors:
        raise errors[0]
    if any(thread.is_alive() for thread in threads):
        raise BrokenPromise(f"a thread did not finish within {HANG_TIMEOUT:g} seconds")
