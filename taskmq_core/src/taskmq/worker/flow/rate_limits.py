"""Enforce per-worker rate limits (``rate_scope="worker"``) of tasks and queues.

The store does not know these limits. Limited jobs wait in an in-memory line, in enqueue order. The
worker holds the jobs that may start within a few seconds and defers the others in the store, so
they use no slot, attempt or delivery and do not block other tasks. A deferred job keeps its place
in the line. It returns shortly before it may start, or earlier in case the limit has changed.
"""

from __future__ import annotations

import itertools
import math
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from taskmq.admin.worker_states import LONGEST_DEFERRAL
from taskmq.base.clock import Clock
from taskmq.config import QueueConfig
from taskmq.errors import MalformedEnvelope, UnsupportedVersion
from taskmq.hooks import MOST_HELD
from taskmq.jobs.deliveries import size_of
from taskmq.jobs.envelope import Envelope, load
from taskmq.jobs.limits import Limit, Rate, rate_of, rates_of
from taskmq.tasks.task import Task
from taskmq.transport import MAX_BATCH_BYTES, Delivery

__all__ = ["Throttle"]

SHORTEST_PERIOD = 4.0
"""Seconds after which the first deferred jobs of a line return."""
HOLD_AHEAD = 2 * SHORTEST_PERIOD
"""A job is held if it may start within this many seconds. That is two periods, because another
worker may reserve it in one of them.
"""
LONGEST_PERIOD = LONGEST_DEFERRAL
"""Seconds after which the last deferred jobs of a long line return."""
RETURNS_PER_SECOND = 25
BYTES_PER_SECOND = 2 << 20
"""A job's period grows with its position: the jobs before it could return at these rates."""
MAX_EXTRA = 500
"""The most deliveries to reserve beyond the free slots."""
GRACE = 0.2
"""Seconds after its return time at which a job that is missing from the store is forgotten."""
MIN_DEFERRAL = GRACE / 20
MAX_OVERDUE = 5.0
"""Seconds after its return time at which a job is forgotten even if the store has a backlog."""

Order = tuple[int, float, int]
"""The negated priority, when the job was queued, and a number for ties."""


@dataclass(slots=True, order=True)
class _Entry:
    """A job in a line."""

    order: Order
    job_id: str = field(compare=False)
    queue: str = field(compare=False)
    delivery: Delivery | None = field(default=None, compare=False)
    """``None`` while it is deferred."""
    may_hold: bool = field(default=False, compare=False)
    returns_at: float = field(default=0.0, compare=False)


class _Line:
    """The jobs under the same limits, in order."""

    def __init__(self) -> None:
        self.entries: list[_Entry] = []
        self.held: list[_Entry] = []
        self.by_id: dict[str, _Entry] = {}
        self.shared_until = 0.0
        """Until this time, other workers are assumed to take jobs of this line, so a deferred job
        may never return here.
        """

    def remove(self, entry: _Entry) -> None:
        del self.entries[bisect_left(self.entries, entry)], self.by_id[entry.job_id]
        if entry.delivery is not None:
            del self.held[bisect_left(self.held, entry)]


Key = tuple[str | None, str | None]
"""The queue and the task of a line, each if it has a limit."""


class Throttle:
    """Enforces the limits. Only the loop's thread may use it, except where noted."""

    def __init__(
        self,
        tasks: Iterable[Task[..., Any]],
        queues: Mapping[str, QueueConfig],
        clock: Clock,
        aging: float | None = None,
    ) -> None:
        self.rates = {
            task.name: rates_of(task.policy.rate_limit)[0].limit(f"task:{task.name}")
            for task in tasks
            if task.policy.rate_limit is not None and task.policy.rate_scope == "worker"
        }
        """The limits by task. A change replaces the mapping."""
        self.queue_rates = {
            name: rate_of(declared.rate_limit).limit(f"queue:{name}")
            for name, declared in queues.items()
            if declared.rate_limit is not None and declared.rate_scope == "worker"
        }
        self.is_in_use = bool(self.rates or self.queue_rates)
        """Whether this worker has ever had a limit. Until then, the loop bypasses this object."""
        self._with_quota = {name for name, each in queues.items() if each.max_running is not None}
        self._clock = clock
        self._aging = aging
        self._until: dict[str, float] = {}
        self._lines: dict[Key, _Line] = {}
        self._arrivals = itertools.count()
        self._started: deque[tuple[str, Order]] = deque(maxlen=2 * MOST_HELD)  # for `refund`
        self._requested_at = self._drained_at = 0.0
        self._unsent: list[tuple[_Entry, float]] = []  # deferred, with their delays
        self.has_arrivals = False
        """Whether deliveries have entered a line since `defer_surplus`."""
        self.extra = 0
        """How many deliveries to reserve beyond the free capacity: twice as many as had to wait
        last time, so that the jobs behind them are reached quickly.
        """

    def set_rate(self, task: str, rate: Rate | None) -> bool:
        """Set a task's rate, or remove it with ``None``. Returns whether it changed.
        Thread-safe.
        """
        limit = None if rate is None else rate.limit(f"task:{task}")
        if self.rates.get(task) == limit:
            return False
        tasks = dict(self.rates)
        if limit is None:
            del tasks[task]
        else:
            tasks[task] = limit
        self.is_in_use, self.rates = True, tasks
        return True

    def waiting_queues(self) -> list[str]:
        """The queues of the jobs that are next in their lines. Thread-safe."""
        lines = list(self._lines.values())
        return sorted({entry.queue for line in lines for entry in line.entries[:MOST_HELD]})

    def admit(
        self, deliveries: Sequence[Delivery], room: int, requested_at: float, *, is_drained: bool
    ) -> tuple[list[Delivery], list[Delivery]]:
        """Put the limited deliveries of an exchange that began at ``requested_at`` in their lines.

        Returns at most ``room`` deliveries that may start, and the surplus unlimited ones.
        ``is_drained`` means that the store had no more ready jobs.
        """
        self._requested_at = requested_at
        if is_drained:
            self._drained_at = requested_at
        unlimited = [delivery for delivery in deliveries if not self._hold_if_limited(delivery)]
        self.has_arrivals = self.has_arrivals or len(unlimited) < len(deliveries)
        started = self.take(room)
        self.extra = min(MAX_EXTRA, 2 * max(0, len(deliveries) - len(unlimited) - len(started)))
        places = {id(delivery): place for place, delivery in enumerate(deliveries)}
        passed = [*started, *unlimited[: room - len(started)]]
        # Limited jobs stay in their line's order; the others keep their places among them.
        ordered = sorted(passed, key=lambda each: places.get(id(each), -1))
        if self._aging is None:
            ordered.sort(key=lambda each: -each.priority)
        is_limited, in_order = {id(each) for each in started}, iter(started)
        merged = [next(in_order) if id(each) in is_limited else each for each in ordered]
        return merged, unlimited[room - len(started) :]

    def take(self, room: int) -> list[Delivery]:
        """The held deliveries that may start now, at most ``room``."""
        now, started = self._clock.now(), list[Delivery]()
        self._drop_missing(now)
        while len(started) < room:
            heads = [
                (line.held[0], key)
                for key, line in self._lines.items()
                if self._has_next(key, now) and self._opens_at(key, now) <= now
            ]
            if not heads:
                break
            entry, key = min(heads, key=lambda head: head[0])
            for limit in self._limits_of(key):
                self._until[limit.gate] = (
                    max(self._until.get(limit.gate, 0.0), now) + limit.interval
                )
            self._lines[key].remove(entry)
            self._started.append((entry.job_id, entry.order))
            started += [entry.delivery] if entry.delivery else []
        return started

    def next_at(self) -> float | None:
        """When a held delivery may start, or the store should be polled for the job before it."""
        now = self._clock.now()
        return min(
            (
                self._opens_at(key, now)
                if self._has_next(key, now)
                else max(line.entries[0].returns_at, now) + GRACE
                for key, line in self._lines.items()
                if line.held
            ),
            default=None,
        )

    def defer_surplus(self, max_held: int) -> list[tuple[Delivery, float]]:
        """Remove the deliveries that should not be held; return each with its `Defer` delay."""
        now, deferred = self._clock.now(), list[tuple[Delivery, float]]()
        self.has_arrivals = False
        for key, line in self._lines.items():
            interval = max((limit.interval for limit in self._limits_of(key)), default=0.0)
            opens, kept, size = self._opens_at(key, now), list[_Entry](), 0
            turns = math.ceil((now + HOLD_AHEAD - opens) / interval) if interval else max_held
            wanted = max(0, min(max_held, turns))
            for entry in line.held:
                if (delivery := entry.delivery) is None:
                    continue
                if entry.may_hold and len(kept) < wanted and size < MAX_BATCH_BYTES:
                    kept.append(entry)
                    size += size_of(delivery)
                    continue
                position = bisect_left(line.entries, entry)
                lead = wanted / 2 if entry.may_hold else 0
                turn = opens + max(position - lead, position / 2) * interval
                due = max(min(turn, _next_round(now, position, delivery)), now + MIN_DEFERRAL)
                entry.delivery, entry.returns_at = None, math.inf
                self._unsent.append((entry, due - now))
                deferred.append((delivery, due - now))
            line.held = kept
            max_held -= len(kept)
        return deferred

    def confirm_deferrals(self) -> None:
        """Record that the store has accepted the deferrals, so their delays start now."""
        now = self._clock.now()
        for entry, delay in self._unsent:
            entry.returns_at = now + delay
        self._unsent = []

    def withdraw(self, deliveries: Collection[Delivery]) -> list[Delivery]:
        """Take these deliveries out of their lines; returns those that were held."""
        found: list[Delivery] = []
        for delivery, line in itertools.product(deliveries, self._lines.values()):
            entry = line.by_id.get(delivery.job_id)
            if entry is not None and entry.delivery is delivery:
                line.remove(entry)
                found.append(delivery)
        return found

    def refund(self, deliveries: Iterable[Delivery]) -> None:
        """Return the rate budget of deliveries that are released unstarted, and give them their
        places in line back."""
        if not self.is_in_use:
            return
        for delivery in deliveries:
            if (found := self._classify(delivery)) is not None:
                self._refund_turn(found[0])
                orders = [order for job_id, order in self._started if job_id == delivery.job_id]
                entry = self._entry_of(delivery, *found, orders[-1] if orders else None)
                entry.returns_at = self._clock.now() + GRACE

    def refund_budget(self, deliveries: Iterable[Delivery]) -> None:
        """Return the rate budget of deliveries that end without a run."""
        for key, _ in filter(None, map(self._classify, deliveries)):
            self._refund_turn(key)

    def _refund_turn(self, key: Key) -> None:
        for limit in self._limits_of(key):
            self._until[limit.gate] = self._until.get(limit.gate, 0.0) - limit.interval

    def _classify(self, delivery: Delivery) -> tuple[Key, Envelope] | None:
        """The line and the envelope of a limited delivery."""
        if not self.rates and delivery.queue not in self.queue_rates:
            return None
        try:
            envelope = load(delivery.envelope)
        except (MalformedEnvelope, UnsupportedVersion):
            return None  # it will not run
        queue = delivery.queue if delivery.queue in self.queue_rates else None
        task = envelope.task if envelope.task in self.rates else None
        if not queue and not task:
            return None
        key = queue, task
        return None if self._arrives_expired(delivery, key, envelope) else (key, envelope)

    def _arrives_expired(self, delivery: Delivery, key: Key, envelope: Envelope) -> bool:
        """Such a message needs no turn. One that has run before may have steps, and then resumes.
        A store delivers no expired job, whatever this host's clock says."""
        expires_at = None if envelope.sent_at is None else envelope.expires_at
        if expires_at is None or self._clock.now() < expires_at:
            return False
        is_in_line = key in self._lines and delivery.job_id in self._lines[key].by_id
        return delivery.deliveries == 1 and not is_in_line

    def _hold_if_limited(self, delivery: Delivery) -> bool:
        """Hold a delivery in its line if it is limited; return whether it is."""
        found = self._classify(delivery)
        if found is None:
            return False
        key, envelope = found
        entry = self._entry_of(delivery, key, envelope)
        if entry.delivery is None:
            insort(self._lines[key].held, entry)
        entry.delivery = delivery
        # A crash counts against every held job, and a held job uses up its queue's quota.
        can_afford_crash = envelope.ack != "on_receipt" and not delivery.reclaims
        entry.may_hold = can_afford_crash and delivery.queue not in self._with_quota
        return True

    def _entry_of(
        self, delivery: Delivery, key: Key, envelope: Envelope, order: Order | None = None
    ) -> _Entry:
        line = self._lines.get(key) or self._lines.setdefault(key, _Line())
        entry = line.by_id.get(delivery.job_id)
        if entry is None:
            # Order by a timestamp that all workers agree on. A retry goes to the back of the line,
            # and so does a job of a workflow, or a large one would keep overtaking other queues.
            queued_at = max(envelope.enqueued_at, envelope.eta or 0.0)
            if envelope.unique is not None:  # a merge may have made it due before its eta
                queued_at = min(queued_at, self._clock.now())
            is_late = delivery.attempt > 1 or bool(envelope.after or envelope.workflow)
            queued_at = self._clock.now() if is_late else queued_at
            if order is None and self._aging is not None:
                order = 0, queued_at - delivery.priority * self._aging, next(self._arrivals)
            order = order or (-delivery.priority, queued_at, next(self._arrivals))
            entry = _Entry(order, delivery.job_id, delivery.queue)
            line.by_id[delivery.job_id] = entry
            insort(line.entries, entry)
        return entry

    def _drop_missing(self, now: float) -> None:
        """Forget the first jobs of each line that have not returned: they ended elsewhere."""
        overdue = max(self._drained_at - GRACE, self._requested_at - MAX_OVERDUE)
        for key, line in list(self._lines.items()):
            entries = line.entries
            while entries and entries[0].delivery is None and entries[0].returns_at <= overdue:
                line.remove(entries[0])
                line.shared_until = now + LONGEST_PERIOD
            if not entries and line.shared_until <= now:
                del self._lines[key]

    def _has_next(self, key: Key, now: float) -> bool:
        """Whether this worker holds the next job of a line."""
        line = self._lines[key]
        if not line.held:
            return False
        is_first = line.held[0] is line.entries[0]
        return is_first or now < line.shared_until or not self._limits_of(key)

    def _limits_of(self, key: Key) -> list[Limit]:
        found = self.queue_rates.get(key[0] or ""), self.rates.get(key[1] or "")
        return [limit for limit in found if limit is not None]

    def _opens_at(self, key: Key, now: float) -> float:
        at = now
        for limit in self._limits_of(key):
            # A raised limit does not wait out the interval of the old one.
            until = min(self._until.get(limit.gate, 0.0), now + limit.burst * limit.interval)
            self._until[limit.gate] = until
            at = max(at, until - (limit.burst - 1) * limit.interval)
        return at


def _next_round(now: float, position: int, delivery: Delivery) -> float:
    """The next multiple of a job's period. Periods are powers of two, so no job returns before one
    that is ahead of it, whichever worker has deferred them."""
    seconds = position * max(1 / RETURNS_PER_SECOND, size_of(delivery) / BYTES_PER_SECOND)
    period = min(LONGEST_PERIOD, 2.0 ** math.ceil(math.log2(max(seconds, SHORTEST_PERIOD))))
    return (now // period + 1) * period
