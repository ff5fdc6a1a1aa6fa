"""Announce each task as received once, as Celery does.

A worker releases the prefetched tasks that wait behind a long one, and takes them again if no other
worker has.
"""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.hooks import MOST_HELD
from taskmq.transport import Release, Settlement
from taskmq_celery.execution.received_job import ANNOUNCED_HEADER, ReceivedJob
from taskmq_celery.message import MESSAGE, RETRIES

__all__ = ["Announcements"]

MAX_REMEMBERED = 4 * MOST_HELD
"""Jobs that another worker takes are never seen here again, so the oldest are forgotten."""


class Announcements:
    """The jobs that one worker has announced, and has not settled except by releasing them."""

    def __init__(self) -> None:
        self._held: dict[str, int] = {}
        self._released: dict[int, bool] = {}

    def add(self, jobs: Sequence[ReceivedJob]) -> list[ReceivedJob]:
        """Remember the jobs, and return those that have yet to be announced."""
        held, released, new = self._held, self._released, []
        for job in jobs:
            delivery, headers = job.delivery, job.headers
            job_id = delivery.job_id
            # A released message can return under another job id: a retry gets a new one each time
            # that it is taken while the attempt before it is running.
            identity = headers.get(MESSAGE, job_id)
            # A retry, or a redelivery after a lost lease, changes one of these.
            attempt = hash((identity, delivery.attempt, delivery.reclaims, headers.get(RETRIES)))
            is_known = released.pop(attempt, False) or held.get(job_id) == attempt
            if not (is_known or headers.get(ANNOUNCED_HEADER)):
                new.append(job)
            held[job_id] = attempt
        while len(held) > MAX_REMEMBERED:
            del held[next(iter(held))]
        while len(released) > MAX_REMEMBERED:
            del released[next(iter(released))]
        return new

    def forget(self, settlements: Sequence[Settlement]) -> None:
        """Forget the settled jobs, so that a retry or a requeued task is announced again."""
        if self._held:
            for settlement in settlements:
                attempt = self._held.pop(settlement.delivery.job_id, None)
                if attempt is not None and type(settlement) is Release:
                    self._released[attempt] = True
