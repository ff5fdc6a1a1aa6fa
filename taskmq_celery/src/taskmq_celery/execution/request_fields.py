"""Build the fields of ``task.request`` from a job."""

from __future__ import annotations

import datetime
from typing import Any

from kombu.utils.json import loads

from taskmq.jobs.deliveries import delivery_of
from taskmq.jobs.envelope import Envelope
from taskmq.transport import Delivery
from taskmq_celery.codec import JsonCodec
from taskmq_celery.message import (
    BODY,
    CHILDREN,
    CHORD,
    DEFAULTS,
    INTERNAL_HEADERS,
    LIMITED,
    LISTED,
    MESSAGE,
    PRIORITY,
    PROPERTIES,
    REPRS,
    REQUEUED,
    RETRIES,
    TYPED,
    WorkflowAdditions,
    errbacks_of,
    task_id_of,
)
from taskmq_celery.wire.messages import EMBEDDED, decode_body

from .request_state import (
    ADDITIONS,
    FOLLOWS,
    FROM_MESSAGE,
    GIVEN_AS_LIST,
    PENDING_RETRY,
    RUN_STATE_KEYS,
    TRAIL,
)

__all__ = ["delivery_of", "is_given_as_list", "message_parts", "request_dict"]

UTC = datetime.timezone.utc
NOT_FROM_PRODUCERS = RUN_STATE_KEYS | {"compression"}
"""Headers that are dropped from incoming messages: the worker's run state, and the compression."""

_decode = JsonCodec().decode


def request_dict(conf: Any, envelope: Envelope, delivery: Delivery, worker: str) -> dict[str, Any]:
    """The fields of ``task.request`` for one delivery.

    The arguments are filled in only if they had to be decoded to find the embedded canvas. Raises
    `taskmq.errors.DecodeError` if that fails.
    """
    if MESSAGE in envelope.headers:
        request = _message_fields(envelope)
    else:
        request = _native_fields(conf, envelope, delivery)
    hard, soft = request["timelimit"] or (None, None)
    requeued = envelope.headers.get(REQUEUED, 0)
    was_rejected = requeued > 0 and requeued > envelope.headers.get(LIMITED, 0)
    request["delivery_info"]["redelivered"] |= delivery.reclaims > 0 or was_rejected
    retries = delivery.attempt - 1 - requeued
    if retries > 0:  # as if the attempt before had sent this one
        request["parent_id"] = request["parent_id"] or request["id"]
    request |= {
        "retries": int(request.get(RETRIES) or 0) + retries,
        "args": None,
        "kwargs": None,
        "hostname": worker,
        "timelimit": [hard, soft],
        "time_limit": hard,
        "soft_time_limit": soft,
        "stamps": dict(request["stamps"] or {}),
        "called_directly": False,
        "is_eager": False,
        PENDING_RETRY: [],
    }
    if BODY in envelope.headers:
        body = decode_body(conf, envelope)
        request.update(body.embed, args=body.args, kwargs=body.kwargs)
    return request


def is_given_as_list(envelope: Envelope, delivery: Delivery) -> bool:
    """Whether the arguments of a job without a message were a list. A retry gives a tuple."""
    return LISTED in envelope.headers and delivery.attempt == 1


def message_parts(envelope: Envelope) -> Any:
    """Headers, properties, delivery info and embedded canvas of a job that came in a message."""
    return _decode(envelope.headers[MESSAGE].encode())


def _message_fields(envelope: Envelope) -> dict[str, Any]:
    headers, properties, delivery_info, embed = message_parts(envelope)
    for name in NOT_FROM_PRODUCERS.intersection(headers):
        del headers[name]
    return {
        **DEFAULTS,
        "ignore_result": None,
        "eta": None,
        "expires": None,
        **headers,
        **{name: embed.get(name) if embed else None for name in EMBEDDED},
        "id": task_id_of(envelope),
        "properties": properties,
        "correlation_id": properties.get("correlation_id"),
        "reply_to": properties.get("reply_to"),
        "delivery_info": delivery_info,
        FROM_MESSAGE: True,
    }


def _native_fields(conf: Any, envelope: Envelope, delivery: Delivery) -> dict[str, Any]:
    """Links and the rest of a chain are absent: the job's settlement starts them."""
    stored, task_id, additions = (
        envelope.headers,
        task_id_of(envelope),
        WorkflowAdditions(
            bool(envelope.workflow),
            envelope.feeds,
            (delivery.job_id, envelope.enqueued_at, envelope.codec),
        ),
    )
    properties = stored.get(PROPERTIES, {})
    priority = stored.get(PRIORITY, delivery.priority)
    return {
        **DEFAULTS,
        **{name: value for name, value in stored.items() if name not in INTERNAL_HEADERS},
        **(loads(stored[TYPED]) if TYPED in stored else {}),
        **stored.get(REPRS, {}),
        "id": task_id,
        "task": envelope.task,
        "eta": _iso(envelope.eta),
        "expires": _iso(envelope.expires_at),
        "root_id": stored.get("root_id", task_id),
        GIVEN_AS_LIST: is_given_as_list(envelope, delivery),
        "properties": {**properties, "correlation_id": task_id, "priority": priority},
        "correlation_id": task_id,
        "reply_to": properties.get("reply_to"),
        "delivery_info": {
            "exchange": properties.get("exchange", ""),
            "routing_key": properties.get("routing_key", delivery.queue),
            "priority": priority,
            "redelivered": False,
        },
        "callbacks": None,
        "errbacks": errbacks_of(envelope, conf.accept_content),
        "chain": None,
        "chord": _reference(*stored[CHORD]) if CHORD in stored else None,
        ADDITIONS: additions,
        TRAIL: additions.trail,
        FOLLOWS: stored.get(CHILDREN),
    }


def _reference(task: str, task_id: str | None) -> dict[str, Any]:
    """A minimal signature of a chord's body, for the requests of its header tasks."""
    return {
        "task": task,
        "args": [],
        "kwargs": {},
        "options": {"task_id": task_id},
        "subtask_type": None,
        "immutable": False,
    }


def _iso(at: float | None) -> str | None:
    return None if at is None else datetime.datetime.fromtimestamp(at, UTC).isoformat()
