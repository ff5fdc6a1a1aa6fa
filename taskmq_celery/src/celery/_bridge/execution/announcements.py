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
"""Released jobs that another worker takes are never settled here, so the oldest are forgotten."""


class Announcements:
    """The jobs that one worker has announced, and has not settled except by releasing them."""

    def __init__(self) -> None:
        self._attempts: dict[str, int] = {}

    def add(self, jobs: Sequence[ReceivedJob]) -> list[ReceivedJob]:
        """Remember the jobs, and return those that have yet to be announced."""
        attempts, new = self._attempts, []
        for job in jobs:
            delivery, headers = job.delivery, job.headers
            job_id = delivery.job_id
            # A retry, or a redelivery after a lost lease, keeps the id and changes one of these.
            attempt = hash(
                (delivery.attempt, delivery.reclaims, headers.get(RETRIES), headers.get(MESSAGE))
            )
            if attempts.pop(job_id, None) != attempt and not headers.get(ANNOUNCED_HEADER):
                new.append(job)
            attempts[job_id] = attempt
        while len(attempts) > MAX_REMEMBERED:
            del attempts[next(iter(attempts))]
        return new

    def forget(self, settlements: Sequence[Settlement]) -> None:
        """Forget the settled jobs, so that a retry or a requeued task is announced again."""
        if self._attempts:
            for settlement in settlements:
                if type(settlement) is not Release:
                    self._attempts.pop(settlement.delivery.job_id, None)
