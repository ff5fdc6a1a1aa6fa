"""The Redis side of ``celery rollback``."""

from __future__ import annotations

from collections import Counter
from typing import Any, cast

from taskmq.records import JobFilter, JobRecord
from taskmq.transport import Transport
from taskmq.transport.wrappers import ForwardingTransport

from .delayed_tasks import return_all
from .transport import RedisWire

__all__ = ["delete_revoked_messages", "job_stores", "return_delayed_tasks"]


class _StoredJobs(ForwardingTransport):
    """The store alone, without the messages in kombu's lists."""

    def __init__(self, wire: RedisWire) -> None:
        super().__init__(wire.inner)
        self._readable = wire.backlog.readable

    def find(self, filter: JobFilter) -> list[JobRecord]:
        return [self._readable(each) for each in self.inner.find(filter)]


def job_stores(transport: Transport) -> list[Transport]:
    """The stores that hold jobs which Celery cannot see."""
    return [_StoredJobs(cast("RedisWire", transport))]


def return_delayed_tasks(transport: Transport, conf: Any) -> Counter[str]:
    """Return the jobs that came in messages to their lists. The result has their numbers by
    queue."""
    store = cast("RedisWire", transport).store
    return return_all(store, conf, [each.queue for each in store.stats()])


def delete_revoked_messages(transport: Transport) -> None:
    """Delete the revoked messages, which Celery workers would otherwise run."""
    cast("RedisWire", transport).backlog.delete_revoked()
