"""Adaptive prefetch: compute how many deliveries a worker should hold.

A large prefetch allows batching, which raises throughput. A small one keeps jobs available to other
workers and lets urgent jobs go first. To get both, the worker holds as many jobs as its slots will
finish within a short horizon, estimated from recent runtimes. Jobs longer than the horizon are held
one per slot, and short jobs in full batches.

During a backlog no other worker is free. The worker then also holds what its whole pool finishes
while it calls the store, so that no slot waits for that call.
"""

from __future__ import annotations

import math

from taskmq.hooks import MOST_HELD

__all__ = ["BATCH_WAIT", "HORIZON", "Prefetch"]

HORIZON = 0.02
"""Seconds of work to hold in advance."""
MAX_HELD_BYTES = 8 << 20
"""Above this total size of held deliveries, the worker reserves only for free slots."""
BATCH_WAIT = 0.001
"""Seconds that an outcome may wait to be settled in a batch with others."""
MAX_BATCH_WAIT = 0.01
"""The longest wait for nearly all held jobs to finish. After a longer delay, the next batch runs
during the exchange and delays it again, so this is twice what a slow machine needs.
"""
JOB_OVERHEAD = 20e-6
"""The worker's own overhead per job, in seconds, on a slow machine."""
SHORT = 50e-6
"""Seconds: waking a thread takes about as long as a job that is shorter."""
WEIGHT = 0.02
"""The weight of one job in the moving average of runtimes. It is small, so one long job among short
ones does not release them all. Slots that run a long job are counted separately.
"""
MAX_BACKLOG_GAP = 0.03
"""Seconds. During a backlog, jobs are held only if the pool finishes one this often. A held job
misses a revocation and overtakes a more urgent one, so it must start soon."""
MAX_BACKLOG_WAIT = 4 * MAX_BACKLOG_GAP
"""Seconds after which such a job is released. Jobs that started together also end together."""
BACKLOG_ROUNDS = 2
"""A backlog is assumed once the store has filled every slot this many times without running out."""
CALLS_AHEAD = 2
"""A job that ends during one call to the store is replaced by the next call."""
CALL_WEIGHT = 0.1
"""The weight of one call in the moving average of their durations."""


class Prefetch:
    """Computes one worker's prefetch and settlement batch sizes. Durations are in seconds.

    ``stuck`` is the number of slots whose job has run for more than `long` seconds. They will
    not take another delivery soon, regardless of the average. ``has_children`` means that jobs run
    in other processes, so they do not compete with an exchange for the GIL.
    """

    def __init__(
        self,
        slots: int,
        prefetch: int | None,
        horizon: float = HORIZON,
        *,
        has_children: bool = False,
    ) -> None:
        self.slots = slots
        self.long = 2 * horizon
        """The runtime at which a running job counts as long."""
        self.max_wait = 2 * horizon
        """How long an unstarted delivery may wait while no job starts or finishes."""
        self.mean: float | None = None
        """Average duration of a job; ``None`` before the first one has finished."""
        self._uncapped_mean = self._call_seconds = 0.0
        self._filled = 0  # deliveries since the store last had fewer than were requested
        self._backlog_share = 0.0  # of the slots: how many finish their job in `CALLS_AHEAD` calls
        self._has_children = has_children
        self._horizon = horizon
        # Cap each runtime sample, so that one slow job does not skew the average.
        self._max_sample = 10 * horizon
        self._prefetch = prefetch
        self._ceiling = max(slots, MOST_HELD) if prefetch is None else prefetch

    def resize(self, slots: int) -> None:
        """Set the number of slots."""
        if self._prefetch is None:
            self._ceiling = max(slots, MOST_HELD)
        elif self._ceiling >= self.slots:  # the limit covered every slot, so keep it that way
            self._ceiling = max(slots, self._prefetch)
        self.slots = slots

    def observe(self, count: int, total: float) -> None:
        """Record that ``count`` jobs took ``total`` seconds in all."""
        runtime, weight = total / count, 1 - (1 - WEIGHT) ** count
        if self.mean is None:
            self.mean, weight = 0.0, 1.0
        self.mean += (min(runtime, self._max_sample) - self.mean) * weight
        self._uncapped_mean += (runtime - self._uncapped_mean) * weight

    def observe_call(self, seconds: float, requested: int, delivered: int) -> None:
        """Record a reservation that the store has answered while the pool could go on working."""
        self._call_seconds += (seconds - self._call_seconds) * CALL_WEIGHT
        self._filled = self._filled + delivered if delivered >= requested else 0
        runtime, slots = self._uncapped_mean, self.slots
        if self._filled >= BACKLOG_ROUNDS * slots and 0 < runtime <= MAX_BACKLOG_GAP * slots:
            self._backlog_share = min(1.0, CALLS_AHEAD * self._call_seconds / runtime)
            self.long = 2 * max(self._horizon, runtime)
        else:
            self._backlog_share, self.long = 0.0, 2 * self._horizon
        self.max_wait = min(self.long, max(2 * self._horizon, MAX_BACKLOG_WAIT))

    def target(self, stuck: int = 0, held_bytes: int = 0) -> int:
        """How many deliveries to hold, running ones included."""
        active = self.slots - stuck if held_bytes < MAX_HELD_BYTES else 0
        ahead = max(self._per_slot() * active, math.ceil(self._backlog_share * active))
        return min(self._ceiling, self.slots + ahead)

    @property
    def has_short_jobs(self) -> bool:
        """Whether recent jobs have not been long, on average."""
        return self.mean is not None and self.mean < 2 * self._horizon

    def spare(self, held: int) -> int:
        """How many deliveries the configuration allows in addition to ``held``."""
        return max(0, self._ceiling - held)

    def surplus(self, held: int, unstarted: int, stuck: int) -> int:
        """How many unstarted deliveries to release for other workers.

        Zero if they will all start within `max_wait`, so that a small error in the average
        does not move jobs back and forth. ``held`` counts running and unstarted deliveries.
        """
        active = self.slots - stuck
        if active and self.mean is not None and unstarted * self.mean <= self.max_wait * active:
            return 0
        return max(0, min(unstarted, held - self.target(stuck)))

    def batch(self, running: int, stuck: int = 0) -> tuple[int, float]:
        """Return how many outcomes to wait for before settling, and for how many seconds.

        The count is 1 (no wait) unless several outcomes are expected in that time. Short jobs would
        compete with the exchange for the GIL at every system call, so the loop waits for nearly all
        of them. It cannot wait for all: every slot but one may be running a long job.
        """
        active = running - stuck
        if self.mean is None or active < 2:
            return 1, 0.0
        most_of_them = max(1, active * 3 // 4)
        if self.mean < SHORT and not self._has_children:
            nearly_all = max(most_of_them, active - self.slots + 1)
            return nearly_all, min(MAX_BATCH_WAIT, (self.mean + JOB_OVERHEAD) * active)
        backlog = self.mean * (active // self.slots - 1)
        if self._has_children and backlog > 2 * BATCH_WAIT and active >= 4 * self.slots:
            # Children have prefetched work: settle half of it now, before they run out.
            return active // 2, min(MAX_BATCH_WAIT, backlog / 2)
        if self.mean * 2 > BATCH_WAIT * min(active, self.slots):
            return 1, 0.0
        return most_of_them, BATCH_WAIT

    @property
    def expects_quick_outcome(self) -> bool:
        """Whether a job that starts now is likely to be reported within `BATCH_WAIT`."""
        return self.mean is not None and self.mean * 2 < BATCH_WAIT and not self._has_children

    def _per_slot(self) -> int:
        if self.mean is None:
            return 0
        if self.mean * self._ceiling <= self._horizon:
            return self._ceiling
        return int(self._horizon / self.mean)
