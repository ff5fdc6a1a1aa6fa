"""Notify a worker without Lua when its lists may have messages."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from taskmq.transports.redis.errors import FAILURES
from taskmq.transports.redis.lists.keys import Lists
from taskmq.transports.redis.lists.subscription import StoreKeys
from taskmq.transports.redis.lists.watcher import ListWatcher
from taskmq.transports.redis.options import Options
from taskmq.transports.redis.server import Server
from taskmq_celery.wire.polling import check_interval, polling_interval

from .pipelines import Pipelines

__all__ = ["Arrivals"]


class Arrivals:
    """Calls ``wake``, in a thread of its own, when one of the lists gets a message.

    Raises `taskmq.errors.TransportError` if it cannot connect.
    """

    def __init__(
        self,
        conf: Any,
        options: Options,
        lists: Lists,
        queues: Sequence[str],
        wake: Callable[[], None],
    ) -> None:
        self.count = 0
        """How often it has woken the worker."""
        self._wake = wake
        self._is_due, self._is_waiting = True, False
        server = Server(replace(options, alternates=()))
        watch = lists.watch(server, queues, check_interval(conf), polling_interval(conf))
        self._watcher = ListWatcher(server, watch)
        self._watcher.join_group(StoreKeys.of(server, queues, uses_lua=False))

    @property
    def native_signals(self) -> int | None:
        """Changes when a native job may have been stored; ``None`` if that cannot be seen."""
        return self._watcher.signals if self._watcher.is_tracked else None

    def take(self) -> bool:
        """Whether to read the lists now. Call `expect` afterwards."""
        if not self._is_due:
            return False
        self._is_due = False
        return True

    def hand_over(self, redis: Pipelines) -> None:
        """Let another idle worker listen, after this one has taken a message."""
        try:
            redis.send(self._watcher.lock.release())
        except FAILURES:  # the lock expires
            redis.close()

    def expect(self, *, more: bool, is_full: bool) -> None:
        """Record whether the last read has left messages in the lists, and whether it has filled
        the worker, which then must not listen for others."""
        if more or (is_full and self._watcher.lock.is_in_use):
            self._is_due = True
        elif not self._is_waiting:
            self._is_waiting = True
            self._watcher.call_back(self._on_arrival)

    def close(self) -> None:
        self._watcher.close()

    def _on_arrival(self) -> None:
        self._watcher.clear()
        self._is_waiting, self._is_due = False, True
        self.count += 1
        self._wake()
