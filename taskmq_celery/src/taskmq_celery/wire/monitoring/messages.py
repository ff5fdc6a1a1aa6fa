"""Convert Celery's events and control replies to the engine's. Any sender may have written them."""

from __future__ import annotations

import datetime
import time
from collections.abc import Mapping
from typing import Any

from taskmq.transport.event_source import JobEvent, JobEventKind, WorkerEvent
from taskmq_celery.wire.send_time import SENT_AT

from .reprs import arguments_of, clipped, failure_of, payload_of

__all__ = ["ACCEPTED", "read_event", "read_reply"]

ACCEPTED = frozenset({"application/json", "application/x-msgpack"})
"""The content types that are decoded. Not ``accept_content``: the dashboard never unpickles."""
MAX_NAME = 255
MAX_QUEUES = 100
MAX_RUNNING = 1_000
MAX_TASKS = 10_000
MAX_NUMBER = 1e11
"""Larger values are not counts, and not instants that a page can format."""
MAX_HEARTBEAT_INTERVAL = 600.0
KINDS: dict[str, JobEventKind] = {
    "task-sent": "sent",
    "task-received": "received",
    "task-started": "started",
    "task-succeeded": "succeeded",
    "task-failed": "failed",
    "task-retried": "retried",
    "task-revoked": "revoked",
    "task-rejected": "requeued",
    "task-cancelled": "requeued",
}
WORKER_EVENTS = ("worker-online", "worker-heartbeat", "worker-offline")


def read_event(body: object) -> JobEvent | WorkerEvent | None:
    """``None`` for a malformed event, and for the types that applications add."""
    fields = _mapping(body)
    kind, worker = _name(fields.get("type")), _name(fields.get("hostname"))
    if kind in KINDS and _name(fields.get("uuid")):
        return _job_event(kind, worker, fields)
    if kind not in WORKER_EVENTS or not worker:
        return None
    return WorkerEvent(
        worker=worker,
        has_stopped=kind == "worker-offline",
        pid=_count(fields.get("pid")),
        heartbeat_interval=min(_number(fields.get("freq")) or 2.0, MAX_HEARTBEAT_INTERVAL),
        running=_count(fields.get("active")),
        processed=_count(fields.get("processed")),
    )


def read_reply(command: object, body: object) -> list[WorkerEvent]:
    """A reply maps the worker's name to the command's result."""
    results = _mapping(body).items()
    return [_report(command, _name(name), result) for name, result in results if _name(name)]


def _job_event(name: str, worker: str, fields: Mapping[str, Any]) -> JobEvent | None:
    kind, result = KINDS[name], fields.get("result")
    if name == "task-rejected" and not fields.get("requeue"):
        return None  # task-failed reports it
    if kind == "revoked" and fields.get("expired"):
        kind = "expired"
    task, failure = _name(fields.get("name")), None
    if kind in ("failed", "retried"):
        failure = failure_of(_text(fields.get("exception")), _text(fields.get("traceback")))
        if failure.type == "NotRegistered" and not failure.traceback:  # it had no task-received
            task = _name(failure.message)
    return JobEvent(
        kind=kind,
        job_id=_name(fields["uuid"]),
        at=_number(fields.get("timestamp")) or time.time(),
        worker="" if kind == "sent" else worker,
        pid=_count(fields.get("pid")),
        task=task,
        queue=_name(fields.get("queue")),
        attempt=(_count(fields.get("retries")) or 0) + 1,
        visible_at=_instant(fields.get("eta")),
        sent_at=_number(fields.get(SENT_AT)) or None,
        arguments=arguments_of(fields.get("args"), fields.get("kwargs")),
        result=payload_of(result) if isinstance(result, str) else None,
        runtime=_number(fields.get("runtime")),
        failure=failure,
    )


def _report(command: object, worker: str, result: object) -> WorkerEvent:
    fields = _mapping(result)
    if command == "active" and isinstance(result, list):
        requests = [each for each in map(_mapping, result) if _name(each.get("id"))]
        jobs = tuple(_started(worker, each) for each in requests[:MAX_RUNNING])
        return WorkerEvent(worker=worker, jobs=jobs, running=len(requests))
    if command == "active_queues" and isinstance(result, list):
        names = [_mapping(each).get("name") for each in result[:MAX_QUEUES]]
        return WorkerEvent(worker=worker, queues=_queues(names))
    if command == "registered" and isinstance(result, list):
        return WorkerEvent(worker=worker, tasks=dict(map(_task_and_rate, result[:MAX_TASKS])))
    if command == "stats" and "pool" in fields:
        pool, totals = _mapping(fields["pool"]), _mapping(fields.get("total")).values()
        module = _name(pool.get("implementation")).partition(":")[0]
        processes = pool.get("processes")  # the limit does not follow pool_grow or the autoscaler
        size = len(processes) if module.endswith("prefork") and isinstance(processes, list) else 0
        return WorkerEvent(
            worker=worker,
            uptime=_number(fields.get("uptime")),
            pool=module.rpartition(".")[2] or None,
            concurrency=size or _count(pool.get("max-concurrency")),
            throttled=_queues(fields.get("taskmq_throttled")),
            processed=sum(_count(each) or 0 for each in totals),
        )
    return WorkerEvent(
        worker=worker, sends_job_events=command == "enable_events" and "ok" in fields
    )


def _queues(names: object) -> tuple[str, ...] | None:
    return tuple(filter(None, map(_name, names[:MAX_QUEUES]))) if isinstance(names, list) else None


def _task_and_rate(entry: object) -> tuple[str, str]:
    """An entry is ``name`` or ``name [rate_limit=2/m]``. A number is per second, and 0 is off."""
    task, _, rate = _text(entry).partition(" [rate_limit=")
    amount, _, unit = _name(rate).removesuffix("]").partition("/")
    return _name(task), f"{amount}/{unit or 's'}" if amount.strip("0.") else ""


def _started(worker: str, request: Mapping[str, Any]) -> JobEvent:
    delivery = _mapping(request.get("delivery_info"))
    return JobEvent(
        kind="started",
        job_id=_name(request["id"]),
        at=_number(request.get("time_start")) or time.time(),
        worker=worker,
        task=_name(request.get("name")),
        # On the default exchange, the routing key is the queue's name.
        queue="" if delivery.get("exchange") else _name(delivery.get("routing_key")),
        arguments=arguments_of(request.get("args"), request.get("kwargs")),
    )


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _text(value: object) -> str:
    return value if isinstance(value, str) else ""


def _name(value: object) -> str:
    return clipped(_text(value), MAX_NAME).replace("\0", "")


def _number(value: object) -> float | None:
    return float(value) if isinstance(value, (int, float)) and 0 <= value < MAX_NUMBER else None


def _count(value: object) -> int | None:
    number = _number(value)
    return None if number is None else int(number)


def _instant(value: object) -> float | None:
    try:
        moment = datetime.datetime.fromisoformat(_text(value))
        return _number(moment.replace(tzinfo=moment.tzinfo or datetime.timezone.utc).timestamp())
    except (ValueError, OverflowError):
        return None
