"""Tell a worker without Lua when its lists may have messages."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from taskmq.clock import SystemClock
from taskmq.plugins import open_transport
from taskmq.transports.redis.list_watcher import ListWatcher
from taskmq.transports.redis.options import Options
from taskmq.transports.redis.server import Server

__all__ = ["Arrivals"]

RECHECK = 1.0
"""Seconds between two reads of empty lists, in case the watcher's connection is broken."""


class Arrivals:
    """Calls ``wake``, in a thread of its own, when one of the lists gets a message."""

    def __init__(self, options: Options, keys: Sequence[str], wake: Callable[[], None]) -> None:
        self._wake = wake
        self._read_at = 0.0
        listener = open_transport("memory://", clock=SystemClock()).listen()
        self._watcher = ListWatcher(Server(replace(options, alternates=())), keys, listener)
        self._watcher.wake = self._on_arrival

    def take(self) -> bool:
        """Whether to read the lists now. Call `expect` afterwards."""
        now = time.monotonic()
        if now < self._read_at:
            return False
        self._read_at = now + RECHECK
        return True

    def expect(self, *, more: bool) -> None:
        """Say whether the read has left messages in the lists."""
        if more:
            self._read_at = 0.0
        else:
            self._watcher.arm()

    def close(self) -> None:
        self._watcher.close()

    def _on_arrival(self) -> None:
        self._read_at = 0.0
        self._wake()
