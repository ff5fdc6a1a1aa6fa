"""How long tests wait for what has to come, and how where nothing tells of it."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

__all__ = ["PATIENCE", "wait_for", "wait_for_success", "whole_lines"]

PATIENCE = 60.0
"""Seconds. Nobody waits so long for a test that passes: what is waited for comes within moments on
a machine with nothing else to do, and within this on one that is slow and busy."""
POLL, SLOWEST_POLL = 0.005, 0.025
"""Seconds between two looks. A long wait slows down, to leave the CPU to what it waits for."""


def wait_for(condition: Callable[[], T], what: str = "what was waited for") -> T:
    """Until it is true of another process or thread, which has no way to say so; gives its value.

    Raises `AssertionError` if it never is.
    """
    deadline, pause = time.monotonic() + PATIENCE, POLL
    while not (value := condition()):
        assert time.monotonic() < deadline, f"{what} did not come"
        time.sleep(pause)
        pause = min(pause * 1.05, SLOWEST_POLL)
    return value


def wait_for_success(call: Callable[[], T], error: type[Exception], what: str) -> T:
    """Repeat a call until it does not raise ``error``, and return its value."""

    def attempt() -> list[T]:
        with suppress(error):
            return [call()]
        return []

    return wait_for(attempt, what)[0]


def whole_lines(path: Path) -> list[str]:
    """The finished lines of a file that another process appends to; none if it does not exist.

    Even a single write becomes visible in two parts when it crosses a page boundary.
    """
    lines = path.read_bytes().split(b"\n") if path.exists() else []
    return [line.decode() for line in lines[:-1]]
