"""Count how often a redelivered task has started, in one queue that all workers share.

RabbitMQ does not know whether a redelivered message had started. So a worker adds an entry before
it starts such a task, and deletes the task's entries when it ends. The remaining entries are
crashes.

After a broker restart a whole backlog is redelivered, so a worker has a budget for this. A task
that kills its worker returns to the head of its queue, where the next worker's budget is unspent.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Collection
from functools import partial
from typing import TypeVar

from taskmq_celery.wire.broker.drivers.base import STARTS_QUEUE
from taskmq_celery.wire.broker.fetched import Fetched, json_message

from .background import Background
from .own_queues import OwnQueues

__all__ = ["StartLog"]

T = TypeVar("T")

BUDGET = 12
"""The burst size: reads and writes that a worker may do in a row."""
REFILL = 0.5
"""The reads and writes that are added to the budget per second."""
SLOW_CALL = 0.05
"""A read or write that takes longer than this many seconds costs more, so that a distant broker
delays a backlog no more than a near one."""
MAX_WAIT = 4.0
"""Seconds after which tasks start without being counted."""
PAUSE = 30.0
"""Seconds without counting after a failure."""


class StartLog:
    """No method blocks. `load` and `save` are repeated until they return true."""

    def __init__(
        self,
        background: Background,
        queues: OwnQueues,
        on_error: Callable[[Exception], None],
        own: set[bytes],
    ) -> None:
        """``own`` holds the tasks that this worker has counted and not ended, on any connection."""
        self._background, self._queues = background, queues
        self._on_error, self._own = on_error, own
        self._counts = Counter[bytes]()
        self._unsaved: list[Fetched] = []
        self._ended: set[bytes] = set()
        self._budget, self._budget_at = float(BUDGET), time.monotonic()
        self._read_at = self._paused_until = 0.0
        self._deadline: float | None = None
        self._started = 0
        self.slots = 1
        """This many starts are always counted: a crash returns that many running tasks."""

    def load(self, fetched: Fetched) -> bool:
        """Whether `count` is as current for a message as it will get."""
        if not self._is_waiting() and fetched.renewed_at > self._read_at and self._spend():
            self._read_at = time.monotonic()
            ended, self._ended = self._ended, set()
            self._wait_for(partial(self._read, ended), self._on_read)
        return not self._is_waiting()

    def count(self, fetched: Fetched) -> int:
        return self._counts[_key(fetched)] if self._counts else 0

    def add(self, fetched: Fetched) -> None:
        self._unsaved.append(fetched)

    def save(self) -> bool:
        """Whether the added tasks may start. The first ones, and any that crashed, always count."""
        if self._unsaved and not self._is_waiting():
            started, self._unsaved = self._unsaved, []
            is_first = self._started < self.slots
            self._started += len(started)
            if self._spend(is_free=is_first or any(map(self.count, started))):
                self._own.update(map(_key, started))
                entries = [json_message(_name(fetched)) for fetched in started]
                self._wait_for(partial(self._queues.publish, STARTS_QUEUE, entries), lambda _: None)
        return not self._is_waiting()

    def end(self, fetched: Fetched) -> bool:
        """Mark a task's entries for `prune`. Returns whether it has any."""
        if not (self._own and fetched.is_redelivered and (key := _key(fetched)) in self._own):
            return False
        self._own.remove(key)
        self._ended.add(key)
        del self._counts[key]
        return True

    def prune_if_idle(self) -> None:
        """Prune when no redeliveries arrive. While they do, `load` prunes at no extra cost."""
        if not self._background.pending and time.monotonic() > self._read_at + 2 / REFILL:
            self.prune()

    def prune(self, then: Callable[[], None] = lambda: None) -> None:
        """Delete the entries of ended tasks. What is left after an error expires."""
        if self._ended:
            ended, self._ended = self._ended, set()
            self._background.submit(partial(self._read, ended), lambda _: then())

    def _read(self, ended: Collection[bytes]) -> Counter[bytes]:
        counts = Counter[bytes]()
        with self._queues.browse(STARTS_QUEUE, timeout=MAX_WAIT / 2) as entries:
            for entry in entries:
                if entry.message.body in ended:
                    self._queues.remove(entry)
                else:
                    counts[entry.message.body] += 1
        return counts

    def _on_read(self, counts: Counter[bytes]) -> None:
        self._counts = Counter({key: n for key, n in counts.items() if key not in self._ended})

    def _spend(self, *, is_free: bool = False) -> bool:
        now = time.monotonic()
        self._budget = min(BUDGET, self._budget + (now - self._budget_at) * REFILL)
        self._budget_at = now
        if now < self._paused_until or (self._budget < 1 and not is_free):
            return False
        self._budget -= not is_free
        return True

    def _wait_for(self, call: Callable[[], T], then: Callable[[T], None]) -> None:
        began_at = time.monotonic()
        deadline = self._deadline = began_at + MAX_WAIT

        def finish(outcome: T | Exception) -> None:
            if self._deadline != deadline:
                return
            self._deadline = None
            extra = 3 * max(0.0, (time.monotonic() - began_at) / SLOW_CALL - 1)
            self._budget = max(0.0, self._budget - extra)
            if isinstance(outcome, Exception):
                self._pause(outcome)
            else:
                then(outcome)

        self._background.submit(call, finish)

    def _is_waiting(self) -> bool:
        if self._deadline is not None and time.monotonic() > self._deadline:
            self._deadline = None
            self._pause(TimeoutError(f"no answer within {MAX_WAIT:g} s"))
        return self._deadline is not None

    def _pause(self, error: Exception) -> None:
        self._paused_until = time.monotonic() + PAUSE
        self._on_error(error)


def _name(fetched: Fetched) -> str:
    return f"{fetched.queue} {fetched.task_id} {fetched.message.headers.get('retries')}"


def _key(fetched: Fetched) -> bytes:
    return json_message(_name(fetched)).body
