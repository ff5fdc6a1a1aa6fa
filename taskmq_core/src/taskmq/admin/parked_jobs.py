"""Replace the envelope of a job that no worker can run."""

from __future__ import annotations

import time

from taskmq.base.clock import Clock
from taskmq.errors import ConfigError
from taskmq.jobs.deliveries import Reservation, RetryLater, Settled
from taskmq.jobs.envelope import Sealed
from taskmq.records import Failure, JobRecord
from taskmq.states import TERMINAL
from taskmq.transport import Transport, reschedule

from .control import whoami

__all__ = ["replace_parked"]

LEASE = 30.0
MAX_TRIES, PAUSE = 50, 0.02
"""A worker may take the job first, and then parks it again."""


def replace_parked(store: Transport, clock: Clock, job: JobRecord, edited: Sealed) -> None:
    """Take the job's lease and settle it as a retry, so that its dependents and its ordered key are
    not disturbed. Raises `ConfigError` if the job cannot be taken."""
    own = Reservation(queues={job.queue: 1}, worker=whoami(), lease=LEASE, limit=1, jobs=[job.id])
    failure = Failure(type="Edited", message=f"it was parked: {job.parked_reason}")
    if any(each.queue == job.queue for each in store.paused()):
        raise ConfigError(f"job {job.id} was not changed: resume its queue {job.queue!r} first")
    for _ in range(MAX_TRIES):
        (latest,) = store.get([job.id])
        if latest is None or latest.state in TERMINAL or latest.attempt != job.attempt:
            break
        reschedule(store, job.id, clock.now())
        for delivery in store.reserve(own):
            if store.settle([RetryLater(delivery, 0.0, failure, edited)])[0] is Settled.DONE:
                return
        time.sleep(PAUSE)
    raise ConfigError(
        f"job {job.id} was not changed: a worker, a limit or another edit has it. Look at it again"
    )
