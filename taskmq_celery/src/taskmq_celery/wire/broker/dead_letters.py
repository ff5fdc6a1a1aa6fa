"""The dead-letter queue: messages that are malformed, keep crashing, or that no worker knows."""

from __future__ import annotations

import base64
import logging
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from taskmq import JobState
from taskmq.errors import EncodeError
from taskmq.jobs.argument_reprs import reprs_of
from taskmq.jobs.envelope import VERSION, Envelope, Sealed
from taskmq.records import Failure, JobRecord
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.message import BODY
from taskmq_celery.wire.messages import BrokerMessage, MalformedMessage, MessageReader
from taskmq_celery.wire.send_time import PROPERTY, is_stamp, stamp

from .admin import BrokerAdmin
from .drivers.base import DEAD_QUEUE, Driver, NotPermitted, QueueUnavailable
from .fetched import Fetched
from .held import HeldJob

__all__ = ["DeadLetterQueue", "keep_dead_letter"]

logger = logging.getLogger("celery.worker.consumer.consumer")

MAX_DETAIL_LENGTH = 1000


def keep_dead_letter(
    driver: Driver, fetched: Fetched, reason: str, failure: Failure, *, is_acked: bool = False
) -> None:
    """Move a message to the dead-letter queue."""
    name = str(fetched.message.headers.get("id") or uuid.uuid4())
    letter = fetched.copy(
        id=name,
        queue=fetched.queue,
        reason=reason,
        error=failure.type,
        detail=failure.message[:MAX_DETAIL_LENGTH],
        died_at=time.time(),
    )

    def settle(error: Exception | None) -> None:
        if error is not None:
            logger.error(
                "Cannot keep message %s in %s, so the dead-letter policy of queue %r applies: %s",
                name,
                DEAD_QUEUE,
                fetched.queue,
                error,
            )
        if is_acked:
            return
        if error is None:
            driver.ack([fetched])
        else:
            driver.abandon(fetched)

    driver.send(DEAD_QUEUE, letter, settle)


class DeadLetterQueue:
    """Lists, replays and deletes dead letters. Each call reads the whole queue."""

    def __init__(self, app: CeleryApp, admin: BrokerAdmin) -> None:
        self._app = app
        self._admin = admin
        self._reader = MessageReader(app, checks_bodies=False)
        self._listed: set[str] = set()

    def records(self) -> list[JobRecord]:
        """Raises `QueueUnavailable`. A user who may not use the queue has no dead letters."""
        try:
            with self._admin.driver() as driver, driver.browse(DEAD_QUEUE) as letters:
                records = {record.id: record for record in map(self._record, letters)}
        except QueueUnavailable:
            raise
        except NotPermitted:
            return []
        self._listed = set(records)
        return sorted(records.values(), key=lambda record: record.finished_at or 0.0)

    def replay(self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]) -> list[bool]:
        def publish(driver: Driver, letter: Fetched, original: Envelope) -> None:
            edited = envelopes[original.id].envelope if original.id in envelopes else original
            letter.message, letter.notes = _edit(letter.message, original, edited), {}
            copy = letter.copy()
            if is_stamp(copy.properties.get(PROPERTY)):  # its time as a dead letter is not a wait
                copy = copy._replace(properties={**copy.properties, PROPERTY: stamp()})
            driver.put(edited.queue, copy)

        replayed = self._remove(job_ids, publish)
        return [job_id in replayed for job_id in job_ids]

    def bury(self, job_ids: Sequence[str]) -> int:
        """Delete only the letters that `records` has listed, so that forgetting a result does not
        read the queue."""
        if self._listed.isdisjoint(job_ids):
            return 0
        return len(self._remove(job_ids, lambda *_: None))

    def _remove(
        self, job_ids: Sequence[str], before: Callable[[Driver, Fetched, Envelope], None]
    ) -> set[str]:
        wanted, removed = set(job_ids), set()
        with self._admin.driver() as driver, driver.browse(DEAD_QUEUE) as letters:
            for letter in letters:
                envelope = self._read(letter).envelope
                if envelope.id in wanted:
                    before(driver, letter, envelope)
                    driver.remove(letter)
                    removed.add(envelope.id)
        return removed

    def _record(self, letter: Fetched) -> JobRecord:
        notes, sealed = letter.notes, self._read(letter)
        return HeldJob(letter, sealed, notes.get("crashes", 0)).record(
            JobState.FAILED,
            dead_reason=notes.get("reason", "rejected"),
            failure=Failure(type=notes.get("error", ""), message=notes.get("detail", "")),
            finished_at=notes.get("died_at"),
        )

    def _read(self, letter: Fetched) -> Sealed:
        message, queue = (
            letter.message,
            letter.notes.get("queue", self._app.conf.task_default_queue),
        )
        with suppress(MalformedMessage):
            return self._reader.read(message, queue)
        body = base64.b64encode(message.body).decode()
        envelope = Envelope(
            v=VERSION,
            id=letter.notes.get("id") or str(uuid.uuid5(uuid.NAMESPACE_OID, body)),
            task=str(message.headers.get("task", "")),
            queue=queue,
            headers={BODY: [message.content_type, message.content_encoding, body]},
        )
        return Sealed(envelope, msgspec.json.encode(envelope))


def _edit(message: BrokerMessage, original: Envelope, edited: Envelope) -> BrokerMessage:
    """Apply a replay's changes of queue, expiry and arguments to the message."""
    headers, body, info = dict(message.headers), message.body, message.delivery_info
    if edited.queue != original.queue:
        info = {"exchange": "", "routing_key": edited.queue}
    if edited.expires_at != original.expires_at:
        headers["expires"] = None
    if (edited.args, edited.kwargs) != (original.args, original.kwargs):
        if BODY in original.headers or edited.codec != original.codec:
            raise EncodeError(
                f"cannot change the arguments of {original.id}: its message is not protocol 2 "
                "JSON. Replay it unchanged, or send the task again"
            )
        embed = msgspec.json.decode(body, type=list[msgspec.Raw])[2]
        body = msgspec.json.encode([edited.args, edited.kwargs, embed])
        headers.update(reprs_of(edited.headers))
    return message._replace(headers=headers, body=body, delivery_info=info)
