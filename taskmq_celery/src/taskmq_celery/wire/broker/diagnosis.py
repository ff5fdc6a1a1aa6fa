"""The ``celery doctor`` checks for a kombu broker."""

from __future__ import annotations

from contextlib import closing

from taskmq_celery.celery_app import CeleryApp

from .combined import BrokerTransport
from .drivers.base import DEAD_QUEUE
from .revocations import has_shared_backend

__all__ = ["findings"]


def findings(app: CeleryApp) -> list[str]:
    """Messages about differences from Celery and about risks. Connects to the broker."""
    with closing(BrokerTransport(app)) as transport:
        with transport.queues.admin.driver() as driver:
            found, dead = driver.findings(), driver.depth(DEAD_QUEUE)
        if dead:
            found.append(
                f"The queue {DEAD_QUEUE} holds {dead} dead letters: see `taskmq dlq list`."
            )
        if driver.revocation_interval is None:
            found.append(
                "Workers read the result backend once before each task, to see if it was revoked."
                if has_shared_backend(app)
                else "Without a result backend, revocations cannot be stored on this broker."
            )
        if store := transport.in_broker:
            jobs = sum(s.ready + s.delayed + s.running + s.waiting for s in store.stats())
            if jobs:
                found.append(f"{store.name} holds {jobs} native jobs, which Celery cannot run.")
    return found
