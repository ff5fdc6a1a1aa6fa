"""Return ETA tasks and retries from the store to kombu's lists.

There an autoscaler counts them, ``celery migrate`` and Celery's workers find them, and the next
worker takes them and so keeps copies against a loss of Redis's data. See docs/adr/0022.
"""

from __future__ import annotations

import base64
import datetime
import json
import logging
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from kombu import serialization
from kombu.compression import compress
from kombu.utils.encoding import ensure_bytes

from taskmq.base.deadlines import anew
from taskmq.errors import TransportError
from taskmq.frontend.admin import is_local
from taskmq.records import WorkerRecord
from taskmq.transport import Delivery
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.lists.requeue import QueuedMessage
from taskmq_celery.codec import content_types
from taskmq_celery.wire.messages import parse_payload
from taskmq_celery.wire.worker_liveness import is_gone

__all__ = ["MAX_PLACEHOLDERS", "return_all", "return_at_shutdown", "return_retries"]

logger = logging.getLogger("celery.worker")

SHUTDOWN_BUDGET = 10.0
"""Seconds after which a stopping worker starts no further slice."""
LAST_CALLS_TIMEOUT = 3.0
"""Further seconds for the slice that is under way, and for the placeholders."""
MAX_PLACEHOLDERS = 1000
"""For each list."""


def return_all(
    store: InboundStore, conf: Any, queues: Iterable[str], live_workers: Sequence[str] = ()
) -> Counter[str]:
    """Return the tasks of these queues, except those that ``live_workers`` have copies of. The
    result has their numbers by queue. Raises `TransportError`."""
    returned = Counter[str]()
    for queue in queues:
        for each in store.return_messages(queue, partial(_message_of, conf), live_workers):
            returned[queue] += each.returned
    return +returned


def return_at_shutdown(store: InboundStore, conf: Any, queues: Sequence[str]) -> None:
    """Return the tasks of these queues that no live worker has a copy of, in bounded time.

    Does not raise: a task that is not returned stays in the store, where the next worker runs it.
    """
    if not queues:
        return
    with _bounded() as deadline:
        live = [worker for worker in store.workers() if not is_gone(worker)]
        for queue in queues:
            cancelled = store.cancellations(queue, live)
            peers = [each for each in live if queue in each.queues or each.id in cancelled]
            left = _return_until(store, conf, queue, peers, deadline)
            _show_jobs_left(store, queue, left, peers)


def return_retries(store: InboundStore, conf: Any, settled: Sequence[Delivery]) -> None:
    """Return the retries of these deliveries, whose queues the worker no longer consumes. A list
    gets a placeholder if one has to stay in the store. Does not raise."""
    with _bounded():
        for delivery in settled:
            slices = store.return_jobs([delivery], partial(_message_of, conf))
            if not sum(each.returned for each in slices):
                _show_jobs_left(store, delivery.queue, {delivery.priority: 1}, ())


@contextmanager
def _bounded() -> Iterator[float]:
    """Gives the time (monotonic) after which no slice should start, and logs a store's error."""
    try:
        with anew(SHUTDOWN_BUDGET + LAST_CALLS_TIMEOUT):
            yield time.monotonic() + SHUTDOWN_BUDGET
    except TransportError as error:
        logger.warning(
            "Cannot return delayed tasks to their queues. They stay in Redis for the next worker, "
            "but do not count in the queue's length: %s",
            error,
        )


def _return_until(
    store: InboundStore, conf: Any, queue: str, peers: Sequence[WorkerRecord], deadline: float
) -> Counter[int]:
    """The result has the numbers of the jobs that stay, by priority."""
    returned, left = 0, Counter[int]()
    names = [worker.id for worker in peers]
    for each in store.return_messages(queue, partial(_message_of, conf), names):
        returned += each.returned
        left += each.left
        if time.monotonic() >= deadline:
            logger.warning(
                "Returning delayed tasks to queue %r takes over %g s. The others stay in Redis "
                "for the next worker",
                queue,
                SHUTDOWN_BUDGET,
            )
            left[0] += 1
            break
    if returned:
        logger.info("Returned %d delayed tasks to queue %r", returned, queue)
    return left


def _show_jobs_left(
    store: InboundStore, queue: str, left: Mapping[int, int], peers: Sequence[WorkerRecord]
) -> None:
    """Push placeholders for the jobs that stay, so that an autoscaler starts a worker for them."""
    if not store.lists.counts_steps or any(map(is_local, peers)):
        return
    # A peer on another host may have been killed just now. One entry makes up for that, and does
    # not inflate the list if the peer is alive.
    limit = 1 if peers else MAX_PLACEHOLDERS
    counts = {priority: min(count, limit) for priority, count in left.items()}
    if not counts and any(each.running for each in store.stats([queue])):
        counts = {0: 1}
    if counts:
        store.ensure_placeholders(queue, counts)


def _message_of(conf: Any, job: QueuedMessage) -> bytes | None:
    """The message as it arrived. For a retry, it has the new count and the due time."""
    if job.attempt == 1:
        return job.message
    try:
        fields = json.loads(job.message)
        if "task" in (fields.get("headers") or {}):
            _set_retry(fields["headers"], job)
        else:
            _set_retry_in_body(conf, fields, job)
        return json.dumps(fields).encode()
    except Exception as error:  # serializers can raise anything
        logger.warning("A retry stays in Redis, because its message cannot be updated: %r", error)
        return None


def _set_retry(fields: dict[str, Any], job: QueuedMessage) -> None:
    fields["retries"] = int(fields.get("retries") or 0) + job.attempt - 1
    due = datetime.datetime.fromtimestamp(job.visible_at, datetime.timezone.utc)
    fields["eta"] = due.isoformat()


def _set_retry_in_body(conf: Any, fields: dict[str, Any], job: QueuedMessage) -> None:
    """Protocol 1 has the count and the ETA in its body."""
    message, accept = parse_payload(job.message), content_types(conf.accept_content)
    body = serialization.loads(
        message.body, message.content_type, message.content_encoding, accept=accept
    )
    _set_retry(body, job)
    serializer = serialization.registry.type_to_name[str(message.content_type)]
    data = ensure_bytes(serialization.dumps(body, serializer)[2])
    if method := message.headers.get("compression"):
        data, _ = compress(data, method)
    fields["body"] = base64.b64encode(data).decode()
    fields["properties"]["body_encoding"] = "base64"
