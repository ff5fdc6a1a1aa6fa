"""Consume from Amazon SQS, and extend the visibility timeouts of held messages."""

from __future__ import annotations

import base64
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from botocore.exceptions import ClientError

from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage, timestamp

from .base import DEAD_QUEUE, NotPermitted, prepared
from .generic import EARLY_ACK
from .polling import PollingDriver, Receipt, by_queue
from .sqs_queue import BATCH, RECEIVE_COUNT, SqsQueue, permission_checked

__all__ = ["SqsDriver"]

BROWSE_VISIBILITY = 300
MAX_RETENTION = 14 * 86_400


class SqsDriver(PollingDriver):
    max_lock = 12 * 3600 - 60  # SQS's limit, less a margin

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self._found: dict[str, SqsQueue] = {}

    def _find(self, name: str) -> SqsQueue | None:
        if name not in self._found and (queue := SqsQueue.find(self.channel, name)):
            self._found[name] = queue
        return self._found.get(name)

    def _queue(self, name: str) -> SqsQueue:
        queue = self._find(name)
        if queue is None:
            raise ConnectionError(f"the SQS queue {name!r} does not exist")
        return queue

    # -- consuming

    def on_subscribe(self, name: str) -> None:
        self.channel.hub = None  # or kombu would poll as well
        self.queues[name].consume(name, no_ack=False)  # subscribes a fanout queue to its SNS topic
        self._queue(name)
        super().on_subscribe(name)

    def on_cancel(self, name: str) -> None:
        self.channel.basic_cancel(name)

    def receive(self, queue: str, limit: int) -> list[Fetched]:
        received = self._queue(queue).receive(limit, int(self.channel.wait_time_seconds))
        return [self._decode(queue, raw) for raw in received]

    def _decode(self, name: str, raw: dict[str, Any]) -> Fetched:
        queue, payload = self._queue(name), raw["Body"].encode()
        if not payload.lstrip().startswith(b"{"):
            with suppress(ValueError):
                payload = base64.b64decode(b"".join(payload.split()), validate=True)
        count = int(raw.get("Attributes", {}).get(RECEIVE_COUNT, 1))
        receipt = Receipt(raw["MessageId"], raw, queue.visibility_timeout, count - 1)
        return self.received(name, payload, receipt, sqs_message=raw, sqs_queue=queue.url)

    def admit(self, fetched: Fetched) -> bool:
        """A message that has to wait leaves kombu's default FIFO group, which it would block."""
        if not super().admit(fetched):
            return False
        is_shared = "MessageGroupId" not in fetched.message.properties
        if self.is_ordered(fetched.queue) and is_shared and self._has_to_wait(fetched):
            return not self.replace(fetched, 0, MessageGroupId=uuid.uuid4().hex)
        return True

    def _has_to_wait(self, fetched: Fetched) -> bool:
        headers = fetched.message.headers
        with suppress(TypeError, ValueError, AttributeError):  # the dispatcher reports bad headers
            is_unknown = "task" in headers and headers["task"] not in self.app._tasks
            return is_unknown or (timestamp(headers.get("eta")) or 0) > time.time() + 1
        return False

    def is_ordered(self, queue: str) -> bool:
        return self._queue(queue).is_fifo

    def has_delivery_limit(self, fetched: Fetched) -> bool:
        return self._queue(fetched.queue).has_redrive_policy or self._has_backoff(fetched)

    def _has_backoff(self, fetched: Fetched) -> bool:
        return fetched.message.headers.get("task") in self._queue(fetched.queue).backoff_tasks

    def can_hold(self, fetched: Fetched) -> bool:
        return super().can_hold(fetched) and self._queue(fetched.queue).can_hide

    def hide(self, messages: Sequence[Fetched], seconds: int) -> None:
        for name, group in by_queue(messages).items():
            self._queue(name).hide(group, seconds)

    def can_recover(self, error: Exception) -> bool:
        return isinstance(error, ClientError) or super().can_recover(error)

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        for name, group in by_queue(messages).items():
            self._queue(name).delete(group)

    @property
    def retry_delay(self) -> int:
        return int(self.channel.wait_time_seconds)  # as in kombu

    def retry(self, fetched: Fetched) -> None:
        if self._has_backoff(fetched):
            self.reject(fetched)
        else:
            super().retry(fetched)

    def reject(self, fetched: Fetched) -> None:
        """kombu applies the backoff policy, or leaves the message to the redrive policy."""
        self.abandon(fetched)
        raw = fetched.handle.raw
        info = {**fetched.message.delivery_info, "routing_key": fetched.queue, "sqs_message": raw}
        properties = {"delivery_tag": raw["ReceiptHandle"], "delivery_info": info}
        headers = {"task": fetched.message.headers.get("task")}
        message = self.channel.message_to_python({"headers": headers, "properties": properties})
        self.channel.qos.append(message, message.delivery_tag)
        with suppress(NotPermitted), permission_checked():
            message.reject()

    # -- administration

    def publish(self, queue: str, message: BrokerMessage) -> None:
        is_new = self._find(queue) is None
        if is_new and self.channel.predefined_queues:
            name = self.channel.canonical_queue_name(queue)
            raise NotPermitted(f"add a queue named {name!r} to predefined_queues")
        try:
            with permission_checked():
                self.channel.basic_publish(prepared(self.channel, message), "", queue)
        except ClientError as error:
            # For example, too large.
            if error.response["Error"].get("Code", "").startswith("Invalid"):
                raise NotPermitted(str(error)) from error
            raise
        if is_new and queue == DEAD_QUEUE:
            # sqs-creation-attributes may have given it a redrive policy, which listing would trip.
            settings = {"MessageRetentionPeriod": str(MAX_RETENTION), "RedrivePolicy": ""}
            with suppress(NotPermitted, ClientError):
                self._queue(queue).call("set_queue_attributes", Attributes=settings)

    def read_own_queue(self, queue: str) -> list[Fetched]:
        source = self._find(queue)
        received = source.receive(BATCH, 1, VisibilityTimeout=BROWSE_VISIBILITY) if source else []
        return [self._decode(queue, raw) for raw in received]

    def depth(self, queue: str) -> int:
        source, name = self._find(queue), "ApproximateNumberOfMessages"
        return int(source.attributes(name)[name]) if source else 0

    def purge(self, queue: str) -> int:
        count = self.depth(queue)
        if source := self._find(queue):
            source.call("purge_queue")
        return count

    def risks(self) -> list[str]:
        found, dead = [], self.channel.canonical_queue_name(DEAD_QUEUE)
        lacks_dead_queue = self.channel.predefined_queues and not self._find(DEAD_QUEUE)
        for name in self.app.amqp.queues.consume_from:
            queue, subject = self._find(name), f"The SQS queue {name!r}"
            if name.endswith(".fifo"):
                found.append(f"{subject} is FIFO: a held message blocks its group. {EARLY_ACK}")
            elif queue and not queue.can_hide:
                found.append(f"{subject} denies sqs:ChangeMessageVisibility. {EARLY_ACK}")
            if queue and lacks_dead_queue and not queue.has_redrive_policy:
                found.append(
                    f"{subject} has no redrive policy, so its dead letters stay in it until they "
                    f"expire. Add a policy, or add {dead!r} to predefined_queues."
                )
        return found

    def findings(self) -> list[str]:
        return [
            *self.risks(),
            "Workers extend the visibility timeout of the messages that they hold. SQS delivers "
            "an acks_late task again if it runs for over 12 hours.",
        ]
