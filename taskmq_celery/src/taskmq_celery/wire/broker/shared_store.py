"""Drain a job store that other deployments may share.

An earlier release kept jobs in the result backend's server, with no mark of their virtual host.
Only the notice in RabbitMQ shows that a job belongs to this deployment.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from msgspec.structs import replace

from taskmq import JobState
from taskmq.errors import ConfigError
from taskmq.model.forwarding import ForwardingTransport
from taskmq.records import JobFilter
from taskmq.transport import Exchange, Reservation, Settlement, Transport

from .drivers.base import logger

__all__ = ["AnnouncedJobs"]

GRACE = 5.0
"""Seconds without a delivery after which a ready job counts as having no notice."""
SCAN_LIMIT = 1000
UNANNOUNCED = (
    "The result backend's server holds jobs of an earlier release, such as %s, that were not "
    "sent through this virtual host. They are left alone. If they belong to this deployment, drain "
    "them with a worker that has TASKMQ_WIRE=native."
)


class AnnouncedJobs(ForwardingTransport):
    """Delivers only the jobs that are asked for by id, and those whose worker died.

    A dead worker has consumed the notices of its jobs. They are adopted unless the store shows
    signs of another deployment.
    """

    def __init__(self, inner: Transport) -> None:
        super().__init__(inner)
        self._scan_at = time.time() + GRACE
        self._adopted: list[str] = []
        self._has_warned = False

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        if reservation is None:
            return self.inner.exchange(settlements)
        result = self.inner.exchange(settlements, self._restricted(reservation))
        now = time.time()
        if result.deliveries:
            self._scan_at = now + GRACE
            delivered = {delivery.job_id for delivery in result.deliveries}
            self._adopted = [job_id for job_id in self._adopted if job_id not in delivered]
        due_at = result.next_due_at
        if result.waiting_priority is not None:
            due_at = min(due_at or now + GRACE, now + GRACE)
        return replace(result, waiting_priority=None, next_due_at=due_at)

    def _restricted(self, wanted: Reservation) -> Reservation:
        if wanted.jobs:
            return wanted
        if time.time() >= self._scan_at:
            self._scan_at = time.time() + GRACE
            self._adopted = [job_id for queue in wanted.queues for job_id in self._orphans(queue)]
        return replace(wanted, jobs=self._adopted, limit=1 if self._adopted else 0)

    def _orphans(self, queue: str) -> list[str]:
        waiting = JobFilter(
            states=(JobState.QUEUED, JobState.RETRYING), queue=queue, limit=SCAN_LIMIT
        )
        overdue = [job for job in self.inner.find(waiting) if job.visible_at < time.time() - GRACE]
        foreign = [job.id for job in overdue if not job.deliveries]
        if foreign and not self._has_warned:
            self._has_warned = True
            logger.warning(UNANNOUNCED, foreign[0])
        return [] if foreign else [job.id for job in overdue if job.reclaims]

    def reschedule(self, job_id: str, eta: float) -> bool:
        """Refused: no notice would announce the job at its new time."""
        raise ConfigError(
            f"job {job_id} was sent by an earlier release, and cannot be rescheduled: revoke it "
            "and send it again"
        )

    def purge(self, queue: str) -> int:
        """Deletes nothing: the jobs may be another deployment's."""
        return 0
