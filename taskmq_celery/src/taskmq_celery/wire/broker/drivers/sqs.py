"""Consume from Amazon SQS: one long poll for each queue, and visibility timeouts extended."""

from __future__ import annotations

import base64
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

from botocore.exceptions import ClientError

from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .base import DEAD_QUEUE, SUSPECT, Demand, NotPermitted, logger, prepared
from .generic import GenericDriver
from .sqs_queue import BATCH, RECEIVE_COUNT, SqsQueue, permission_checked

__all__ = ["SqsDriver"]

MAX_HIDDEN = 12 * 3600 - 60
"""SQS hides a message for 12 hours after a receive at most."""
MAX_RETENTION = 14 * 86_400
CANNOT_EXTEND = (
    "Cannot extend the visibility timeout (%s). A task that runs longer than it will run twice. "
    "Allow sqs:ChangeMessageVisibility."
)


@dataclass(slots=True)
class _Handle:
    raw: dict[str, Any]
    received_at: float = field(default_factory=time.monotonic)

    @property
    def redeliveries(self) -> int:
        return int(self.raw.get("Attributes", {}).get(RECEIVE_COUNT, 1)) - 1


class SqsDriver(GenericDriver):
    """Crashes are counted by SQS's receive count, which a copy of the message resets."""

    counts_prefetch = True
    outlives_connection = True

    def __init__(self, app: Any, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self._found: dict[str, SqsQueue] = {}
        self._pollers: dict[str, threading.Thread] = {}
        self._changed = threading.Condition()
        self._room = 0
        self._error: Exception | None = None
        self._held: dict[str, Fetched] = learned.setdefault("held", {})
        """By message id."""

    def _find(self, name: str) -> SqsQueue | None:
        if name not in self._found and (queue := SqsQueue.find(self.channel, name)):
            self._found[name] = queue
        return self._found.get(name)

    def _queue(self, name: str) -> SqsQueue:
        queue = self._find(name)
        if queue is None:
            raise ConnectionError(f"the SQS queue {name!r} does not exist")
        return queue

    def _grouped(self, messages: Sequence[Fetched]) -> dict[SqsQueue, list[dict[str, Any]]]:
        groups = defaultdict(list)
        for fetched in messages:
            groups[self._queue(fetched.queue)].append(fetched.handle.raw)
        return groups

    # -- consuming

    def on_subscribe(self, name: str) -> None:
        self.channel.hub = None  # or kombu would poll as well
        super().on_subscribe(name)  # subscribes a fanout queue to its SNS topic
        arguments = name, self._queue(name)
        poller = threading.Thread(target=self._poll, args=arguments, name="taskmq-sqs", daemon=True)
        self._pollers[name] = poller
        poller.start()

    def _poll(self, name: str, queue: SqsQueue) -> None:
        def is_cancelled() -> bool:
            return name not in self.queues or self._pollers[name] is not threading.current_thread()

        try:
            while True:
                with self._changed:
                    self._changed.wait_for(lambda: self._room > 0 or is_cancelled())
                    if is_cancelled():
                        return
                    room = self._room
                received = queue.receive(room, int(self.channel.wait_time_seconds))
                with self._changed:
                    self._arrived += [self._decode(name, raw) for raw in received]
                    self._room -= len(received)
                    self.wake()
                    if not received:
                        self._changed.wait_for(is_cancelled, self.polling_interval)
        except Exception as error:
            self._error = error
            self.wake()

    def _decode(self, name: str, raw: dict[str, Any]) -> Fetched:
        payload = raw["Body"].encode()
        if not payload.lstrip().startswith(b"{"):
            with suppress(ValueError):
                payload = base64.b64decode(b"".join(payload.split()), validate=True)
        fetched = self.decode(name, payload, _Handle(raw))
        message = fetched.message
        info = {**message.delivery_info, "sqs_message": raw, "sqs_queue": self._queue(name).url}
        if fetched.handle.redeliveries or fetched.notes.get("crashes"):
            info["redelivered"] = True
        properties = {**message.properties, "delivery_info": info}
        fetched.message = message._replace(delivery_info=info, properties=properties)
        return fetched

    def fetch(self, demand: Demand) -> list[Fetched]:
        if self._error is not None:
            raise self._error
        with self._changed:
            arrived, self._arrived = self._arrived, []
            self._room = demand.room - len(arrived)
            self._changed.notify_all()
        return list(filter(self._is_new, arrived))

    def _is_new(self, fetched: Fetched) -> bool:
        held = self._held.setdefault(fetched.handle.raw["MessageId"], fetched)
        if held is not fetched:  # its timeout ran out while it was here
            held.handle, held.renewed_at = fetched.handle, fetched.renewed_at
            return False
        # Celery workers receive a long ETA task many times. Only count on from a known state.
        is_unverified = "crashes" not in fetched.notes and self.crashes(fetched) >= SUSPECT
        return not (is_unverified and self.postpone(fetched, SUSPECT))

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self._held.clear()
        self._held.update((fetched.handle.raw["MessageId"], fetched) for fetched in held)
        now, expiring = time.monotonic(), []
        due: dict[int, list[Fetched]] = defaultdict(list)
        for fetched in held:
            timeout = self._queue(fetched.queue).visibility_timeout
            left = int(MAX_HIDDEN - (now - fetched.handle.received_at))
            if left < 600:
                self.warn_once("SQS delivers a task again if it still runs 12 hours after receipt.")
                expiring.append(fetched)
            elif now - fetched.renewed_at > timeout / 3:
                due[min(timeout, left)].append(fetched)
        for seconds, messages in due.items():
            if not self._hide(messages, seconds):
                expiring += messages
            for fetched in messages:
                fetched.renewed_at = now
        return expiring

    def _hide(self, messages: Sequence[Fetched], seconds: int) -> bool:
        try:
            for queue, group in self._grouped(messages).items():
                queue.hide(group, seconds)
        except NotPermitted as error:
            self.warn_once(CANNOT_EXTEND, error)
            return False
        return True

    def can_recover(self, error: Exception) -> bool:
        return isinstance(error, ClientError) or super().can_recover(error)

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        for queue, group in self._grouped(messages).items():
            queue.delete(group)

    def requeue(self, messages: Sequence[Fetched]) -> None:
        self._release([fetched for fetched in messages if not self._replace_uncounted(fetched)], 0)

    def _replace_uncounted(self, fetched: Fetched) -> bool:
        """Keep a return that is no failure from leading to either dead-letter queue."""
        queue = self._queue(fetched.queue)
        counts = self.crashes(fetched) >= 2 or (queue.has_redrive_policy and not queue.is_fifo)
        return counts and self.postpone(fetched, 0)

    def retry(self, fetched: Fetched) -> None:
        if fetched.message.headers.get("task") in self._queue(fetched.queue).backoff_tasks:
            self.reject(fetched)
        elif not (self.crashes(fetched) >= 2 and self.postpone(fetched, 0)):
            self._release([fetched], int(self.channel.wait_time_seconds))  # kombu's delay

    def _release(self, messages: Sequence[Fetched], seconds: int) -> None:
        for fetched in messages:
            self.abandon(fetched)
        self._hide(messages, seconds)

    def reject(self, fetched: Fetched) -> None:
        """kombu applies the backoff policy, or leaves the message to the redrive policy."""
        self.abandon(fetched)
        raw = fetched.handle.raw
        info = {**fetched.message.delivery_info, "routing_key": fetched.queue, "sqs_message": raw}
        properties = {"delivery_tag": raw["ReceiptHandle"], "delivery_info": info}
        headers = {"task": fetched.message.headers.get("task")}
        message = self.channel.message_to_python({"headers": headers, "properties": properties})
        self.channel.qos.append(message, message.delivery_tag)
        message.reject()

    def abandon(self, fetched: Fetched) -> None:
        """The message comes back after its visibility timeout."""
        self._held.pop(fetched.handle.raw["MessageId"], None)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        if not self.postpone(fetched, 0):
            self._release([fetched], 0)

    def postpone(self, fetched: Fetched, crashes: int) -> bool:
        copy = fetched.copy(crashes=crashes)
        if crashes and not self._queue(fetched.queue).is_fifo:
            copy = copy._replace(properties={**copy.properties, "DelaySeconds": 1})
        try:
            self.put(fetched.queue, copy)
        except NotPermitted as error:
            self.warn_once("Tasks that keep killing their worker are not capped: %s", error)
            return False
        self.ack([fetched])
        return True

    def crashes(self, fetched: Fetched) -> int:
        queue, count = self._queue(fetched.queue), int(fetched.handle.redeliveries)
        if queue.has_redrive_policy or fetched.message.headers.get("task") in queue.backoff_tasks:
            return min(count, 1)  # the queue's own policy sets the limit
        noted: int | None = fetched.notes.get("crashes")
        return min(count, SUSPECT) if noted is None else noted + count

    # -- administration

    def put(self, queue: str, message: BrokerMessage) -> None:
        is_new = self._find(queue) is None
        if is_new and self.channel.predefined_queues:
            name = self.channel.canonical_queue_name(queue)
            raise NotPermitted(f"add a queue named {name!r} to predefined_queues")
        try:
            with permission_checked():
                self.channel.basic_publish(prepared(self.channel, message), "", queue)
        except ClientError as error:
            if error.response["Error"].get("Code", "").startswith("Invalid"):  # too large, say
                raise NotPermitted(str(error)) from error
            raise
        if is_new and queue == DEAD_QUEUE:
            # sqs-creation-attributes may have given it a redrive policy, which listing would trip.
            settings = {"MessageRetentionPeriod": str(MAX_RETENTION), "RedrivePolicy": ""}
            with suppress(NotPermitted, ClientError):
                self._queue(queue).call("set_queue_attributes", Attributes=settings)

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        source = self._find(queue)
        try:
            while source and (received := source.receive(BATCH, 1, VisibilityTimeout=300)):
                if all(raw["MessageId"] in self._held for raw in received):
                    break
                self._held.update((raw["MessageId"], self._decode(queue, raw)) for raw in received)
            yield list(self._held.values())
        finally:
            self._release(list(self._held.values()), 0)

    def remove(self, fetched: Fetched) -> None:
        self.ack([fetched])
        self.abandon(fetched)

    def depth(self, queue: str) -> int:
        source, name = self._find(queue), "ApproximateNumberOfMessages"
        return int(source.attributes(name)[name]) if source else 0

    def purge(self, queue: str) -> int:
        count = self.depth(queue)
        if source := self._find(queue):
            source.call("purge_queue")
        return count

    def risks(self) -> list[str]:
        if not self.channel.predefined_queues or self._find(DEAD_QUEUE):
            return []
        found = {name: self._find(name) for name in self.app.amqp.queues.consume_from}
        return [
            f"The SQS queue {name!r} has no redrive policy, so its dead letters stay in it until "
            f"they expire. Add a policy, or add {self.channel.canonical_queue_name(DEAD_QUEUE)!r} "
            "to predefined_queues."
            for name, queue in found.items()
            if queue and not queue.has_redrive_policy
        ]

    def findings(self) -> list[str]:
        return [
            *self.risks(),
            "Workers extend the visibility timeout of the messages that they hold, which needs "
            "sqs:ChangeMessageVisibility. SQS delivers a task again if it runs for over 12 hours.",
        ]

    def close(self) -> None:
        """Waits for the open polls: a message that one receives would stay hidden otherwise."""
        with self._changed:
            self.queues.clear()
            self._changed.notify_all()
        for poller in self._pollers.values():
            poller.join(int(self.channel.wait_time_seconds) + 2)
        try:
            self.requeue(self._arrived)
        except Exception as error:  # of boto, or of the network
            logger.warning("Messages return after their visibility timeout only: %r", error)
        super().close()
