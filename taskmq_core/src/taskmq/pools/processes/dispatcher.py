"""Assign pending deliveries to child processes, and take back those that have not started."""

from __future__ import annotations

import itertools
import math
import time
from collections import deque
from collections.abc import Callable, Iterable
from operator import itemgetter

from taskmq.base.clock import boot_time
from taskmq.jobs.deliveries import BatchDelivery, jobs_of, size_of
from taskmq.transport import Delivery

from .child_state import ChildState
from .wire import Work

__all__ = ["LONG_JOB", "Dispatcher"]

LONG_JOB = 0.005
"""Seconds after which a running job counts as long, so an idle child may take the jobs behind
it."""
OVERDUE_JOB = 0.04
"""Seconds after which nothing stays behind a running job, even if every child is busy."""
MAX_BYTES = 256 * 1024
"""Limit for the deliveries in a child's pipe. A single delivery may be larger."""
MIN_READ_DELAY, MAX_READ_DELAY = 0.0005, 0.002
"""Bounds in seconds of a pause in reading reports. A shorter pause saves nothing."""
HORIZON = 0.004
"""Seconds of work to queue in a child's pipe, in addition to the running job."""
MAX_AHEAD = 64
MAX_QUEUED_RUNTIME = 0.02
"""Seconds. Up to this average, a child gets at least one job in advance."""
WEIGHT = 0.05
MAX_SAMPLE = 0.05
"""Caps each runtime sample, so that one slow job does not skew the average."""


class RuntimeAverage:
    """A moving average of job runtimes. Long jobs wait in the parent for the first
    free child. Short jobs are sent ahead, so a child never waits for the parent.
    """

    def __init__(self) -> None:
        self.mean: float | None = None

    def add(self, runtime: float) -> None:
        runtime = min(runtime, MAX_SAMPLE)
        self.mean = runtime if self.mean is None else self.mean + (runtime - self.mean) * WEIGHT

    def ahead(self) -> int:
        """How many deliveries to send in addition to the running one."""
        if self.mean is None or self.mean > MAX_QUEUED_RUNTIME:
            return 0
        return MAX_AHEAD if self.mean * MAX_AHEAD <= HORIZON else max(1, int(HORIZON / self.mean))


class Dispatcher:
    """Owns the pending deliveries. Callers hold the supervisor's lock."""

    def __init__(
        self,
        children: dict[int, ChildState],
        max_jobs: int | None,
        lease_left: Callable[[Delivery], float] = lambda delivery: math.inf,
    ) -> None:
        self._lease_left = lease_left
        self.pending: deque[Delivery] = deque()
        self.runtimes = RuntimeAverage()
        self._children = children
        self._max_jobs = max_jobs
        self._seqs = itertools.count(1)

    def dispatch(self, slots: int) -> list[ChildState]:
        """Assign pending deliveries round-robin, so they start roughly in order.

        Returns the children that got some.
        """
        pending = self.pending
        if not pending:
            return []
        ahead = self.runtimes.ahead()
        overdue = time.monotonic() - OVERDUE_JOB
        available = [
            c for c in self._children.values() if c.takes_work and not _runs_since(c, overdue)
        ]
        occupied = sum(bool(child.outstanding) for child in self._children.values())
        batches: dict[int, list[Work]] = {}
        sizes = {child.number: child.outstanding_bytes for child in available}
        candidates = sorted(available, key=lambda child: len(child.outstanding))
        while pending and candidates:
            next_round = []
            for child in candidates:
                batch = batches.get(child.number)
                if batch is None:
                    if not child.outstanding:
                        if occupied >= slots:
                            continue
                        occupied += 1
                    batch = batches.setdefault(child.number, [])
                if not pending or not self._has_room(child, batch, ahead, sizes[child.number]):
                    continue
                sizes[child.number] += size_of(pending[0])
                batch.append(self._work(pending.popleft()))
                next_round.append(child)
            candidates = next_round
        assigned = [child for child in available if batches.get(child.number)]
        for child in assigned:
            self._assign(child, batches[child.number])
        return assigned

    def _work(self, delivery: Delivery) -> Work:
        now = boot_time()  # read first, so that a pause between the two reads shortens the lease
        if type(delivery) is BatchDelivery:
            return Work(next(self._seqs), delivery, now + min(map(self._lease_left, delivery.jobs)))
        return Work(next(self._seqs), delivery, now + self._lease_left(delivery))

    def renewal(self) -> tuple[int, float]:
        """The highest sequence number in any child, and when the first of their leases ends. A job
        whose lease is lost gets a command instead."""
        sent = {seq: d for c in self._children.values() for seq, d in c.outstanding.items()}
        now = boot_time()
        left = [each for each in map(self._lease_left, jobs_of(sent.values())) if each > 0]
        return max(sent, default=0), now + min(left, default=0.0)

    def _has_room(self, child: ChildState, batch: list[Work], ahead: int, size: int) -> bool:
        if self._max_jobs is not None and child.dispatched + len(batch) >= self._max_jobs:
            return False
        held = len(child.outstanding) + len(batch)
        return not held or (held <= ahead and size + size_of(self.pending[0]) <= MAX_BYTES)

    def _assign(self, child: ChildState, works: list[Work]) -> None:
        child.assign(works)
        if self._max_jobs is not None and child.dispatched >= self._max_jobs:
            child.retiring = True  # its replacement may start while it finishes

    def read_delay(self) -> float:
        """Seconds for which no child needs attention: half the work that waits in the shortest
        pipe. Reading reports in batches saves a thread switch for each job."""
        waiting = min((len(c.outstanding) for c in self._children.values()), default=0) - 1
        delay = waiting * (self.runtimes.mean or 0.0) / 2
        return min(delay, MAX_READ_DELAY) if delay >= MIN_READ_DELAY else 0.0

    def rebalance(self, slots: int) -> None:
        """Move deliveries that wait behind a long job to an idle child, and those behind an
        overdue job to any other."""
        has_idle_child = not self.pending and any(
            c.takes_work and not c.outstanding for c in self._children.values()
        )
        before = time.monotonic() - (LONG_JOB if has_idle_child else OVERDUE_JOB)
        for child in self._children.values():
            if len(child.outstanding) > 1 and _runs_since(child, before):
                self.recall(child)
                self.dispatch(slots)

    def retire(self, child: ChildState) -> None:
        """Send the child no more work, and let it exit after its running job."""
        child.retiring = True
        self.recall(child)
        child.channel.retire()

    def recall(self, child: ChildState) -> None:
        """Move a child's unstarted deliveries back to the front of ``pending``."""
        self._put_back(self._recover(child))

    def withdraw(self) -> list[Delivery]:
        """Remove and return every unstarted delivery, in order."""
        self._put_back([item for child in self._children.values() for item in self._recover(child)])
        withdrawn = list(self.pending)
        self.pending.clear()
        return withdrawn

    def _recover(self, child: ChildState) -> list[tuple[int, Delivery]]:
        return child.take_back() if child.outstanding else []

    def _put_back(self, items: Iterable[tuple[int, Delivery]]) -> None:
        """Prepend deliveries to ``pending``: they are older than those already there."""
        self.pending.extendleft(d for _, d in sorted(items, reverse=True, key=itemgetter(0)))


def _runs_since(child: ChildState, moment: float) -> bool:
    return bool(child.current) and child.job_started_at < moment
