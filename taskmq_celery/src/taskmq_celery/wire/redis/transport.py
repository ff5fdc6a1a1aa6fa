"""The transport of a Celery app whose broker is Redis."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from typing import Any

from taskmq.clock import SystemClock
from taskmq.errors import TransportError
from taskmq.model.scans import JobScan, ScanPage, scan_of
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.states import JobState
from taskmq.transport import Transport
from taskmq.transports.redis.inbound import InboundStore
from taskmq.transports.redis.options import Options, parse
from taskmq_celery.wire.forwarding import ForwardingTransport
from taskmq_celery.wire.messages import MessageReader
from taskmq_celery.wire.priorities import priority_step

from . import revocations
from .backlog import Backlog
from .intake import Intake
from .result_writer import ResultWriter, recent_successes
from .settings import list_layout, store_options
from .unprefixed import with_unprefixed_store

__all__ = ["RedisWire", "has_declared_queues", "open_if_declared", "open_lists", "open_transport"]


def open_transport(app: Any) -> Transport:
    """Connects on first use. Raises `taskmq.ConfigError`."""
    return RedisWire(app, store_options(app))


def open_lists(app: Any, url: str) -> RedisWire:
    """The store at one of the engine's Redis URLs, together with kombu's lists there."""
    options = parse(url)
    app.conf.broker_transport_options = {"global_keyprefix": options.key_prefix}
    return RedisWire(app, options)


def open_if_declared(app: Any, url: str) -> Transport | None:
    """`open_lists`, if kombu has declared queues at that URL."""
    wire = open_lists(app, url)
    with contextlib.suppress(TransportError):  # the plain store reports an outage
        if wire.backlog.declared_queues():
            return wire
    wire.close()
    return None


def has_declared_queues(app: Any, url: str) -> bool:
    """Whether kombu has declared queues at that URL. Gives the app the URL's key prefix."""
    wire = open_if_declared(app, url)
    if wire is not None:
        wire.close()
    return wire is not None


class RedisWire(ForwardingTransport):
    """Native jobs and Celery messages of the same queues, behind one transport."""

    def __init__(self, app: Any, options: Options) -> None:
        self.store = InboundStore(options, SystemClock(), list_layout(app))
        reader = MessageReader(app)
        jobs = with_unprefixed_store(Intake(app, self.store, reader), self.store, options)
        self.result_writer = ResultWriter(jobs, self.store, options, recent_successes(app.conf))
        super().__init__(self.result_writer)
        self.backlog = Backlog(app, self.store, self.inner, reader)

    def pusher(self, queue: str, priority: Any) -> Callable[[bytes], bool]:
        """A function that pushes an encoded message to a queue, and says whether it could."""
        lists = self.store.lists
        key = lists.of(queue)[priority_step(lists.steps, priority)]

        def push(payload: bytes) -> bool:
            try:
                self.store.command("LPUSH", key, payload)
            except TransportError:
                return False
            return True

        return push

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        return [each and self.backlog.readable(each) for each in self.inner.get(job_ids)]

    def find(self, filter: JobFilter) -> list[JobRecord]:
        return self.backlog.find(filter)

    def scan(self, wanted: JobScan) -> ScanPage | None:
        """Stored jobs only: queued ones may be messages in kombu's lists, which `find` reads."""
        page = None if wanted.state is JobState.QUEUED else scan_of(self.inner, wanted)
        if page is None:
            return None
        note = "" if wanted.state else "Messages that no worker has taken yet are under Queued."
        return ScanPage([self.backlog.readable(job) for job in page.jobs], page.cursor, note)

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        return self.backlog.stats(queues)

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        return revocations.revoke(self.inner, job_ids, terminate=terminate, by=by)
