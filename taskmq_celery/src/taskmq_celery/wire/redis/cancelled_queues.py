"""Run the delayed tasks that a worker has accepted from queues that it no longer consumes."""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from taskmq.errors import TransportError
from taskmq.transport import Defer, Exchange, Nack, Release, Reservation, RetryLater, Settlement
from taskmq.transport.merged_sources import combined
from taskmq.transports.redis.lists.inbound import InboundStore

from .delayed_tasks import return_retries

__all__ = ["CancelledQueues"]

logger = logging.getLogger("celery.worker")

Call = Callable[[Sequence[Settlement], Reservation | None], Exchange]

REFRESH_INTERVAL = 5.0
"""Seconds after which a due job is requested again, if the store did not deliver it."""


class CancelledQueues:
    """The queues that a running worker has stopped consuming. ``call`` makes an exchange."""

    def __init__(self, store: InboundStore, conf: Any, call: Call) -> None:
        self._store, self._conf, self._call = store, conf, call
        self.names = frozenset[str]()
        self.worker_id = ""
        self._waiting = deque[tuple[float, str]]()  # due times and job ids, in order
        self._listed_names, self._refresh_at = self.names, 0.0
        self._retried: dict[str, str] = {}  # the queues of jobs that now wait for a consumer

    def update(self, before: Collection[str], after: Collection[str]) -> None:
        """Call it, in any thread, before the worker's queues change. Does not raise."""
        dropped = set(before).difference(after)
        self.names = self.names.difference(after) | dropped
        self._retried = {job: name for job, name in self._retried.items() if name in self.names}
        try:
            for queue in dropped:
                self._store.record_cancellation(queue, self.worker_id)
        except TransportError as error:
            logger.warning(
                "Cannot record the cancelled consumer in Redis, so a purge may delete ETA tasks "
                "that were sent before: %s",
                error,
            )

    def exchange(self, settlements: Sequence[Settlement], wanted: Reservation | None) -> Exchange:
        """An exchange that also reserves this worker's due jobs of the cancelled queues."""
        if wanted is None:
            return self._settle(settlements, None)
        due = self._take_due(wanted.limit)
        answer = self._settle(settlements, replace(wanted, limit=wanted.limit - len(due)))
        if due:
            named = replace(wanted, queues=dict.fromkeys(self.names, 1), jobs=due, limit=len(due))
            with suppress(TransportError):  # the settlements are done, so it must not be raised
                answer = combined(answer, self._call((), named))
            return replace(answer, next_due_at=0.0)
        due_at = min(self._refresh_at, self._waiting[0][0]) if self._waiting else self._refresh_at
        return answer if due_at == float("inf") else combined(answer, Exchange(next_due_at=due_at))

    def _settle(self, settlements: Sequence[Settlement], wanted: Reservation | None) -> Exchange:
        answer = self._call(settlements, wanted)
        own = [each for each in settlements if each.delivery.queue in self.names]
        if retries := [each.delivery for each in own if _is_retry(each)]:
            self._retried = self._retried | {each.job_id: each.queue for each in retries}
            return_retries(self._store, self._conf, retries)
        was_under_way = wanted is not None and not self.names.isdisjoint(wanted.queues)
        if was_under_way or any(isinstance(each, (Defer, Nack, Release)) for each in own):
            self._refresh_at = 0.0
        return answer

    def _take_due(self, limit: int) -> list[str]:
        now, names, due = time.time(), self.names, list[str]()
        if now >= self._refresh_at or names is not self._listed_names:
            jobs = self._store.delayed_jobs(names)
            self._waiting = deque(each for each in jobs if each[1] not in self._retried)
            first = self._waiting[0][0] if self._waiting else float("inf")
            self._listed_names, self._refresh_at = names, max(now, first) + REFRESH_INTERVAL
        while self._waiting and self._waiting[0][0] <= now and len(due) < limit:
            due.append(self._waiting.popleft()[1])
        return due


def _is_retry(settlement: Settlement) -> bool:
    """Whether Celery would send the task to its queue again."""
    if isinstance(settlement, Defer):
        return settlement.behind and settlement.park is None
    return type(settlement) is RetryLater
