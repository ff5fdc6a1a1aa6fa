"""Publish a stored job as a Celery message."""

from __future__ import annotations

import datetime
import time
from collections.abc import Mapping
from typing import Any

from kombu.serialization import registry

from taskmq.records import JobRecord
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.codec import PREFIX
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_state import RUN_STATE_KEYS
from taskmq_celery.message import BODY, KEY

from .messages import EMBEDDED
from .send_time import PROPERTY, stamp

__all__ = ["publish_job"]

PERSISTENT = 2  # AMQP's delivery mode
NOT_HEADERS = RUN_STATE_KEYS | {
    "args",
    "kwargs",
    "properties",
    "correlation_id",
    "reply_to",
    "delivery_info",
    "hostname",
    "time_limit",
    "soft_time_limit",
    "called_directly",
    "is_eager",
    *EMBEDDED,
}
NOT_PROPERTIES = frozenset(
    {"body_encoding", "delivery_info", "delivery_tag", "exchange", "expiration", "routing_key", KEY}
)


def publish_job(
    app: CeleryApp,
    producer: Any,
    record: JobRecord,
    job: ReceivedJob,
    successors: Mapping[str, Any] | None = None,
) -> None:
    """Send a job straight to its queue. Routers and publish signals have seen it already.
    ``successors`` has the ``chain`` and ``callbacks`` of a job in a native workflow.

    Raises `taskmq.errors.DecodeError`; kombu's errors propagate.
    """
    request = {**job.full_request, **(successors or {})}
    headers = {name: value for name, value in request.items() if name not in NOT_HEADERS}
    if record.visible_at > time.time():
        due = datetime.datetime.fromtimestamp(record.visible_at, datetime.timezone.utc)
        headers["eta"] = due.isoformat()
    serializer = job.codec.removeprefix(PREFIX)
    if BODY in job.headers:
        serializer = registry.type_to_name[job.headers[BODY][0]]
    properties = {k: v for k, v in request["properties"].items() if k not in NOT_PROPERTIES}
    is_first = record.attempt == 1 and record.workflow is None and not record.has_suspended
    if sent_at := record.enqueued_at if is_first else min(record.visible_at, time.time()):
        properties.setdefault(PROPERTY, stamp(sent_at))
    queues = app.amqp.queues
    producer.publish(
        (request["args"], request["kwargs"], {name: request[name] for name in EMBEDDED}),
        exchange="",
        routing_key=record.queue,
        declare=[queues.get(record.queue) or queues.new_missing(record.queue)],
        serializer=serializer,
        headers=headers,
        **{"delivery_mode": PERSISTENT, **properties},
    )
