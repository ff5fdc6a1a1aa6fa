"""Limit the rate-limited tasks and the ETA tasks that a worker takes from kombu's lists.

Neither kind uses a slot while it waits, so free slots alone would let a worker take a whole
backlog. See docs/adr/0052.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from taskmq.base.clock import real_time
from taskmq.errors import TransportError
from taskmq.jobs.limits import Limit
from taskmq.transport import Defer, Expire, Release, Revoke, Settlement
from taskmq.transports.redis.lists.inbound import InboundStore, Room
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.polling import polling_interval
from taskmq_celery.wire.prefetch_settings import CELERY_MULTIPLIER, eta_task_limit

__all__ = ["PrefetchWindow"]

POLL_INTERVAL = 1.0
"""Default seconds between two exchanges of a worker whose window is full."""
RETURN_MARGIN = 0.02
"""Seconds by which a deferral may end later in the store than it does here."""
VERIFY_INTERVAL, VERIFIED_AT_ONCE = 5.0, 20


@dataclass(slots=True)
class _Limited:
    """A rate-limited job that this worker has reserved, and that has not ended."""

    task: str
    acks_late: bool
    returns_at: float = math.inf
    """When it is ready in the store again; infinite while the worker holds it."""


class PrefetchWindow:
    """One worker's count of waiting tasks. Thread-safe. Raises `taskmq.ConfigError`.

    ``multiplier`` is ``worker_prefetch_multiplier``: ``None`` if unset, 0 for no limit.
    """

    def __init__(
        self,
        app: CeleryApp,
        store: InboundStore,
        slots: Callable[[], int],
        multiplier: int | None,
        clock: Callable[[], float] = real_time,
    ) -> None:
        self._app, self._store, self._slots, self._clock = app, store, slots, clock
        self._multiplier = CELERY_MULTIPLIER if multiplier is None else multiplier
        self._eta_limit = eta_task_limit(app.conf) if self._multiplier else None
        self._poll_interval = polling_interval(app.conf) or POLL_INTERVAL
        self.rates: Mapping[str, Limit] = {}
        self.has_limits = bool(self._eta_limit)
        """Whether there is an ETA limit or a rate. Without one, exchanges bypass the window."""
        self._lock = threading.Lock()  # the solo pool's watchdog also settles
        self._names = ""
        self._limited: dict[str, _Limited] = {}
        self._buckets: dict[str, float] = {}
        """By task: a leaky bucket of the jobs taken from the lists. Another worker can reserve a
        deferred job, and that must not let this one take more than its rate."""
        self._etas: dict[str, float] = {}
        self._first_eta = math.inf
        self._updated_at = self._verified_at = clock()

    def set_rates(self, rates: Mapping[str, Limit]) -> None:
        if rates is self.rates or not self._multiplier:
            return
        with self._lock:
            self._advance()
            self.rates, self._names = rates, "\n".join(["", *rates, ""])
            self.has_limits = bool(rates or self._eta_limit)
            self._buckets = {task: size for task, size in self._buckets.items() if task in rates}
            self._limited = {name: job for name, job in self._limited.items() if job.task in rates}

    def room(self) -> Room:
        """What the next exchange may take."""
        with self._lock:
            self._advance()
            return Room(
                tasks=self._names,
                limited=self._multiplier * self._slots() - self._waiting() if self.rates else None,
                etas=self._eta_limit - len(self._etas) if self._eta_limit else None,
            )

    def add_eta(self, job_id: str, delay: float) -> None:
        if self._eta_limit:
            with self._lock:
                self._etas[job_id] = due_at = self._clock() + delay
                self._first_eta = min(self._first_eta, due_at)

    def add_limited(self, job_id: str, name: str, *, is_new: bool) -> None:
        """Record a delivery of a task in `rates`. ``is_new``: it has just left its list."""
        task = self._app._tasks.get(name)
        with self._lock:
            self._limited[job_id] = _Limited(name, acks_late=bool(task and task.acks_late))
            if is_new:
                self._buckets[name] = self._buckets.get(name, 0.0) + 1

    def settle(self, settlements: Sequence[Settlement]) -> None:
        """Call it before the exchange. Repeating it does no harm."""
        if self._limited:
            with self._lock:
                for each in settlements:
                    if job := self._limited.get(each.delivery.job_id):
                        self._settle(job, each)

    def _settle(self, job: _Limited, outcome: Settlement) -> None:
        match outcome:
            case Release():
                job.returns_at = self._clock()
            case Defer(delay=delay, park=None, behind=False, suspends=False):
                job.returns_at = self._clock() + delay + RETURN_MARGIN
            case _:
                del self._limited[outcome.delivery.job_id]
                if isinstance(outcome, (Expire, Revoke)) and job.task in self._buckets:
                    self._buckets[job.task] -= 1

    def next_poll_at(self, *, is_drained: bool) -> float:
        """When to call the store again, after an exchange that had to leave a task in its list.

        ``is_drained``: it delivered every ready job, so those that were due have gone elsewhere.
        """
        with self._lock:
            now, jobs, buckets = self._updated_at, self._limited, self._buckets.items()
            turns = [now + (size % 1 or 1) * self.rates[task].interval for task, size in buckets]
            returns = [job.returns_at for job in jobs.values()]
            if is_drained:
                self._limited = {name: job for name, job in jobs.items() if job.returns_at > now}
            if now >= self._verified_at + VERIFY_INTERVAL:
                if self._forget_deleted():
                    return now
                self._verified_at = now
            return min(now + self._poll_interval, self._first_eta, *turns, *returns)

    def _waiting(self) -> int:
        """As in Celery, a running task counts only if it has ``acks_late``."""
        jobs = self._limited.values()
        may_be_running = sum(job.returns_at == math.inf and not job.acks_late for job in jobs)
        ahead_of_rate = sum(
            max(0, math.ceil(size) - self.rates[task].burst) for task, size in self._buckets.items()
        )
        return max(len(jobs) - min(may_be_running, self._slots()), ahead_of_rate)

    def _advance(self) -> None:
        now = self._clock()
        elapsed, self._updated_at = max(0.0, now - self._updated_at), now
        self._buckets = {
            task: left
            for task, size in self._buckets.items()
            if (left := size - elapsed / self.rates[task].interval) > 0
        }
        if self._first_eta <= now:
            self._etas = {name: due_at for name, due_at in self._etas.items() if due_at > now}
            self._first_eta = min(self._etas.values(), default=math.inf)

    def _forget_deleted(self) -> bool:
        """Look up a few jobs, which an operator may have deleted. Returns whether any was."""
        etas = list(islice(self._etas, VERIFIED_AT_ONCE))
        names, gone = [*etas, *islice(self._limited, VERIFIED_AT_ONCE)], []
        for name in etas:  # the next call looks up others
            self._etas[name] = self._etas.pop(name)
        with suppress(TransportError):  # the worker's exchanges report an outage
            records = zip(names, self._store.get(names), strict=True)
            gone = [name for name, job in records if job is None or job.finished_at is not None]
        for name in gone:
            self._etas.pop(name, None)
            self._limited.pop(name, None)
        return bool(gone)
