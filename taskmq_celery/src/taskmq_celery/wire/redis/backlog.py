"""Show the messages in kombu's lists as queued jobs."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from taskmq import JobState, Transport
from taskmq.jobs.envelope import Envelope, load
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.transport.merged_sources import added_stats
from taskmq.transport.scans import JobScan, ScanPage, page_of
from taskmq.transports.redis.lists.inbound import InboundStore, taken_at, wrapped_message
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.job_pages import pages
from taskmq_celery.wire.messages import MalformedMessage, MessageReader, parse_payload

from .oldest_message import oldest_ready_at
from .revocations import is_revoked
from .settings import SEPARATOR

__all__ = ["MIN_POSITION", "Backlog"]

SCAN_COUNT = "5000"
BINDINGS = "_kombu.binding."
MIN_POSITION, MAX_POSITION = 10**17, 10**18 - 1
"""The positions of messages in a scan. Those of stored jobs are lower."""
MAX_SCANNED = 2000
"""List entries that one scan examines."""


class Backlog:
    """Reads the lists of one app, beside its store."""

    def __init__(
        self, app: CeleryApp, store: InboundStore, jobs: Transport, reader: MessageReader
    ) -> None:
        self._app, self._store, self._jobs, self._reader = app, store, jobs, reader
        self._declared: set[str] | None = None

    def queues(self) -> list[str]:
        """The queues that the app or any running worker knows."""
        consumed = (queue for worker in self._store.workers() for queue in worker.queues)
        return sorted({*self._app.amqp.queues, *consumed})

    def declared_queues(self) -> set[str]:
        """Every task queue that kombu has declared in this database. Scans all keys."""
        conf, prefix = self._app.conf, self._store.lists.prefix + BINDINGS
        separator = (conf.broker_transport_options or {}).get("sep", SEPARATOR)
        pattern = "".join(f"\\{character}" for character in prefix) + "*"
        cursor, bindings = None, list[bytes]()
        while cursor != b"0":
            scan = "SCAN", cursor or "0", "MATCH", pattern, "COUNT", SCAN_COUNT, "TYPE", "set"
            cursor, keys = self._store.command(*scan)
            for key in keys:
                if not key.endswith((b".pidbox", f".{conf.event_exchange}".encode())):
                    bindings += self._store.command("SMEMBERS", key)
        names = {each.decode(errors="replace").split(separator, 2)[-1] for each in bindings}
        self._declared = names
        return names

    def stats(self, queues: Sequence[str] | None) -> list[QueueStats]:
        """The store's depths, with waiting messages counted as ready."""
        found = {each.queue: each for each in self._jobs.stats(queues)}
        for queue in {*self.queues(), *self.declared_queues()} if queues is None else set(queues):
            depths = {-step: size for step, size in self._store.depths(queue).items()}
            if depths:
                keys = [self._store.lists.of(queue)[-priority] for priority in depths]
                messages = QueueStats(
                    queue=queue,
                    ready=sum(depths.values()),
                    oldest_ready_at=oldest_ready_at(self._store.command, keys, self._reader),
                    ready_by_priority=depths,
                )
                found[queue] = added_stats(messages, found.get(queue))
        return [found[queue] for queue in sorted(found)]

    def find(self, wanted: JobFilter) -> list[JobRecord]:
        """Matching jobs of the store, followed by matching messages."""
        if not (wanted.ids or wanted.workflow):  # a wrapped message names its task in its envelope
            wanted = replace(wanted, with_envelopes=True)
        if not _may_match_messages(wanted):
            return [self.readable(each) for each in self._jobs.find(wanted)]
        queues = [wanted.queue] if wanted.queue else self.queues()
        if wanted.ids and not wanted.queue:
            queues = sorted({*queues, *self.declared_queues()})
        messages, found = self._messages(queues), []
        if wanted.after is None or not self._skip_past(messages, wanted.after):
            messages = self._messages(queues)
            found = [self.readable(each) for each in self._jobs.find(wanted)]
        matches = (
            record
            for each in messages
            if (record := self._record(*each)) is not None
            and wanted.task in (None, record.task)
            and (not wanted.ids or record.id in wanted.ids)
        )
        while page := list(islice(matches, wanted.limit - len(found))):
            stored = self._store.get([each.id for each in page])  # such as a tombstone
            found += [each for each, job in zip(page, stored, strict=True) if job is None]
        return found

    def scan(self, wanted: JobScan) -> ScanPage:
        """Matching messages, newest first. Not all have a time, so the lists take turns.

        Positions count from the newest message: one that arrives between two pages makes the
        second page repeat a message, and none is skipped.
        """
        found: list[tuple[int, JobRecord]] = []
        floor = None
        for examined, (position, queue, step, payload) in enumerate(self._newest(wanted), 1):
            record = None if payload is None else self._record(queue, step, payload)
            if record is not None and wanted.matches(record):
                found.append((position, record))
            if len(found) > wanted.limit or examined >= MAX_SCANNED:
                floor = position
                break
        page = page_of(found, wanted.limit, floor)
        stored = self._store.get([each.id for each in page.jobs])  # such as a tombstone
        jobs = [each for each, job in zip(page.jobs, stored, strict=True) if job is None]
        return ScanPage(jobs, page.cursor)

    def _newest(self, wanted: JobScan) -> Iterator[tuple[int, str, int, bytes | None]]:
        """Position, queue, priority step and bytes of the entries below ``wanted.before``."""
        if wanted.queue:
            queues = [wanted.queue]
        else:  # `stats` keeps the declared queues current
            declared = self.declared_queues() if self._declared is None else self._declared
            queues = sorted({*self.queues(), *declared})
        lists = [(queue, *each) for queue in queues for each in self._store.lists.of(queue).items()]
        before = MAX_POSITION + 1 if wanted.before is None else wanted.before
        depth, unread = (MAX_POSITION + 1 - before) // max(1, len(lists)), dict(enumerate(lists))
        while unread:
            entries = []
            for number, (queue, step, key) in list(unread.items()):
                payloads = self._store.newest_messages(key, depth, wanted.limit + 1)
                entries += [
                    (MAX_POSITION - index * len(lists) - number, queue, step, payload)
                    for index, payload in enumerate(payloads, depth)
                ]
                if len(payloads) <= wanted.limit:
                    del unread[number]
            yield from (each for each in sorted(entries, reverse=True) if each[0] < before)
            depth += wanted.limit + 1

    def delete_revoked(self) -> None:
        """Remove the messages of revoked tasks from the lists."""
        revoked = {each.id for each in pages(self._store, JobFilter(revoked=True))}
        if not revoked:
            return
        for queue, step, payload in self._messages(sorted(self.declared_queues())):
            record = self._record(queue, step, payload)
            if (
                record
                and record.id in revoked
                and is_revoked(self._store, load(record.envelope), time.time())
            ):
                self._store.command("LREM", self._store.lists.of(queue)[step], "-1", payload)

    def readable(self, record: JobRecord) -> JobRecord:
        """A stored job, with the message that it wraps converted into an ordinary envelope."""
        payload = wrapped_message(record.envelope)
        if payload is None:
            return record
        try:
            sealed = self._reader.read(
                parse_payload(payload), record.queue, record.id, taken_at(record.envelope)
            )
        except MalformedMessage:
            return record
        task, sent_at = sealed.envelope.task, sealed.envelope.sent_at or 0.0
        return replace(record, task=task, enqueued_at=sent_at, envelope=sealed.data)

    def envelope_of(self, queue: str, payload: bytes) -> Envelope | None:
        """``None`` if an entry of a list is not a task."""
        try:
            return self._reader.read(parse_payload(payload), queue).envelope
        except MalformedMessage:
            return None

    def _messages(self, queues: Sequence[str]) -> Iterator[tuple[str, int, bytes]]:
        return ((queue, *each) for queue in queues for each in self._store.messages(queue))

    def _skip_past(self, messages: Iterator[tuple[str, int, bytes]], task_id: str) -> bool:
        """Consume ``messages`` up to the one with this id; false if there is none."""
        needle = task_id.encode()
        # Protocol 1 has its task and id inside the encoded body.
        likely = (each for each in messages if needle in each[2] or b'"task"' not in each[2])
        return any((record := self._record(*each)) and record.id == task_id for each in likely)

    def _record(self, queue: str, step: int, payload: bytes) -> JobRecord | None:
        try:
            sealed = self._reader.read(parse_payload(payload), queue)
        except MalformedMessage:
            return None
        envelope, now = sealed.envelope, time.time()
        return JobRecord(
            id=envelope.id,
            task=envelope.task,
            queue=queue,
            state=JobState.QUEUED,
            priority=-step,
            attempt=1,
            deliveries=0,
            reclaims=0,
            max_deliveries=envelope.max_deliveries,
            enqueued_at=envelope.sent_at or 0.0,
            visible_at=envelope.eta or envelope.sent_at or now,
            expires_at=envelope.expires_at,
            envelope=sealed.data,
        )


def _may_match_messages(wanted: JobFilter) -> bool:
    if wanted.states and JobState.QUEUED not in wanted.states:
        return False
    if wanted.ids and not wanted.with_results:  # a read of states must not scan every list
        return False
    of_jobs = wanted.dead, wanted.parked, wanted.key, wanted.workflow, wanted.stopping
    return not (any(of_jobs) or wanted.revoked)
