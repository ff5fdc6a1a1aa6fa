"""Describe why a worker's jobs wait, which the store cannot know."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping

from taskmq.admin.rate_text import format_rates
from taskmq.config import QueueConfig
from taskmq.jobs.limits import UNITS, Limit, Rate
from taskmq.worker.flow.quotas import Quotas
from taskmq.worker.flow.rate_limits import Throttle
from taskmq.worker.leases.lease_renewal import LeaseKeeper

__all__ = ["WaitReport"]


class WaitReport:
    """Any thread may call it."""

    def __init__(
        self, keeper: LeaseKeeper, throttle: Throttle, queues: Mapping[str, QueueConfig]
    ) -> None:
        self._keeper, self._throttle = keeper, throttle
        self._fixed = {
            "queue_rates": _texts(throttle.queue_rates),
            "max_running": Quotas(queues).limits,
        }
        self._task_rates = throttle.rates, _texts(throttle.rates)

    def __call__(self) -> dict[str, object]:
        """Fields of `taskmq.admin.worker_states.WorkerDetails`."""
        if (rates := self._throttle.rates) is not self._task_rates[0]:
            self._task_rates = rates, _texts(rates)
        return {
            **self._fixed,
            "task_rates": self._task_rates[1],
            "throttled": self._throttle.waiting_queues(),
            "reserved": dict(Counter(each.queue for each in self._keeper.unstarted())),
        }


def _texts(limits: Mapping[str, Limit]) -> dict[str, str]:
    return {name: format_rates([_rate_of(each)])[0] for name, each in limits.items()}


def _rate_of(limit: Limit) -> Rate:
    """Celery's ``20/m`` is enforced as one start in 3 seconds. Give it a usual unit again."""
    for seconds in (limit.per, *UNITS.values()):
        amount = seconds / limit.interval
        if seconds in UNITS.values() and math.isclose(amount, round(amount)):
            return Rate(round(amount), seconds)
    return Rate(limit.amount, limit.per)
