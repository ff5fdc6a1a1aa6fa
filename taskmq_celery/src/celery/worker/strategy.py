"""Log and signal the arrival of a job."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Any

from kombu.asynchronous.timer import to_timestamp
from kombu.message import Message as KombuMessage
from kombu.utils.functional import LRUCache
from kombu.utils.imports import symbol_by_name

from celery import signals
from celery.app import trace
from celery.exceptions import InvalidTaskError
from celery.utils.log import get_logger
from celery.utils.saferepr import saferepr
from celery.utils.shutdown_requests import shutdown_on_exit
from celery.utils.time import maybe_iso8601, maybe_make_aware, timezone
from taskmq_celery.configuration.switches import is_on
from taskmq_celery.message import REVOKED_HEADER
from taskmq_celery.wire.messages import BrokerMessage

from . import state
from .request import Request, create_request_cls
from .state import task_scheduled

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("default",)

logger = get_logger(__name__)
consumer_logger = get_logger("celery.worker.consumer.consumer")

revoked_requests: Any = LRUCache(1000)
"""The requests of revoked jobs, until the store has dropped them: it may keep no record."""

received_requests: Any = LRUCache(256)
"""Custom requests that ``task_received`` was sent for, by job id, until their jobs start."""

UNKNOWN_TASK = """Received unregistered task of type %r.
It %s: job %s.

Did you remember to import the module containing this task?
Or maybe you are using relative imports?"""


TIMER_PRIORITY = 6
"""The priority that Celery gives the timer entry of every scheduled task."""
HEADERS = (
    "lang",
    "task",
    "id",
    "root_id",
    "parent_id",
    "group",
    "meth",
    "shadow",
    "eta",
    "expires",
)
REPRESENTATIONS = ("argsrepr", "kwargsrepr", "origin")


def hybrid_to_proto2(message: Any, body: dict[str, Any]) -> tuple[Any, dict[str, Any], bool, bool]:
    """Convert a protocol 1 message to protocol 2.

    Returns the body, the headers, ``True`` (the body is decoded) and whether times are in UTC.
    Raises `InvalidTaskError` if ``kwargs`` is not a mapping.
    """
    headers = {
        **{name: body.get(name) for name in HEADERS},
        "retries": body.get("retries", 0),
        "timelimit": body.get("timelimit", (None, None)),
        **{name: body.get(name) for name in REPRESENTATIONS},
        **(message.headers or {}),
    }
    return _call_of(body), headers, True, body.get("utc", True)


def proto1_to_proto2(message: Any, body: dict[str, Any]) -> tuple[Any, dict[str, Any], bool, bool]:
    """Like `hybrid_to_proto2`, but ``body`` is modified in place to become the headers. The
    message's own headers are nested under ``headers``."""
    args, kwargs, embed = _call_of(body)
    body.update(argsrepr=saferepr(args), kwargsrepr=saferepr(kwargs), headers=message.headers)
    if body.get("taskset"):
        body["group"] = body["taskset"]
    return (args, kwargs, embed), body, True, body.get("utc", True)


def _call_of(body: dict[str, Any]) -> tuple[Any, Any, dict[str, Any]]:
    args, kwargs = body.get("args", ()), body.get("kwargs", {})
    if not isinstance(kwargs, Mapping):
        raise InvalidTaskError("Task keyword arguments must be a mapping")
    embed = {name: body.get(name) for name in ("callbacks", "errbacks", "chord")}
    return args, kwargs, {**embed, "chain": None}


def announce(consumer: Any, jobs: Sequence[Any]) -> None:
    """Log and signal jobs that have just arrived (each a `ReceivedJob`).

    As in Celery, a job that arrives revoked or expired is only logged.
    """
    events = consumer.controller.events
    for job in jobs:
        task = consumer.app.tasks.get(job.name)
        if task is None:
            _announce_unknown(consumer, job)
            continue
        is_dropped = (
            job.id in state.revoked
            or job.headers.get(REVOKED_HEADER)
            or (job.expires_at or inf) <= time.time()
        )
        if not is_dropped and (signals.task_received.receivers or consumer.on_task_message):
            request = _request(consumer, job, task)
            if type(request) is not Request:
                received_requests[job.delivery.job_id] = request
            signals.task_received.send(sender=consumer, request=request)
            for callback in list(consumer.on_task_message):
                callback(request)
        if not is_dropped and events.sends_events_for(task):
            events.received(_event_fields(job, consumer.app), job.sent_at)
        if logger.isEnabledFor(logging.INFO):
            fields = {"id": job.id, "name": job.name, "eta": job.eta, **_argument_reprs(job)}
            logger.info(trace.LOG_RECEIVED, fields, extra={"data": fields})


def announce_rejected(consumer: Any, message: BrokerMessage, error: Exception) -> None:
    """Send ``task_rejected`` for a broker message that is not a valid task."""
    fields = {name: value for name, value in message._asdict().items() if name != "is_plain"}
    details = {"sender": consumer, "message": KombuMessage(**fields), "exc": error}
    with shutdown_on_exit():
        consumer.call_soon(signals.task_rejected.send, **details)


def is_revoked(consumer: Any, job: Any) -> bool:
    """Whether a received job is revoked. If so, log it."""
    stamp = state.revoked_stamp(job.stamps)
    if not (job.id in state.revoked or job.headers.get(REVOKED_HEADER) or stamp):
        return False
    if stamp:  # a stored revocation must not refuse a later call with this id
        state.revoked.add(job.id)
    cause = f" (revoked by header: {stamp})" if stamp else ""
    logger.info("Discarding revoked task: %s[%s]%s", job.name, job.id, cause)
    with suppress(Exception):  # decoding the arguments can raise anything
        revoked_requests[job.delivery.job_id] = job.full_request
    return True


def _argument_reprs(job: Any) -> dict[str, str]:
    """The arguments as text: the caller's ``argsrepr`` and ``kwargsrepr``, or their reprs."""
    arguments: tuple[Any, Any] = ((), {})
    shown = job.argument_reprs
    if not all(shown):
        try:
            arguments = job.arguments
        except Exception:  # undecodable: the error is reported when the job runs
            return {"args": "?", "kwargs": "?"}
    return {
        "args": shown[0] or saferepr(job.as_given(arguments[0])),
        "kwargs": shown[1] or saferepr(arguments[1]),
    }


def _event_fields(job: Any, app: Any) -> dict[str, Any]:
    fields = {"uuid": job.id, **_argument_reprs(job), **job.summary}
    for name in ("eta", "expires"):
        if when := maybe_iso8601(fields[name]):  # a message's time may lack a zone
            fields[name] = maybe_make_aware(when, app.timezone).isoformat()
    return fields


def _request(consumer: Any, job: Any, task: Any) -> Any:
    return request_of(consumer.app, consumer.hostname, job, task)


def request_of(app: Celery, hostname: str, job: Any, task: Any) -> Any:
    """Build the request for a job. ``task`` is ``None`` if it is not registered."""
    request_cls = Request if task is None else _request_class(task)
    task = app.Task() if task is None else task
    request = request_cls(Message(job), app=app, hostname=hostname, task=task)
    request._is_engine_job = True
    return request


def active_request(app: Celery, hostname: str, running: Any) -> Any:
    """The request of a running job (a `celery._bridge.control.inspection.Active`)."""
    request = request_of(app, hostname, running.job, app.tasks.get(running.job.name))
    request.time_start, request.worker_pid = running.started_at, running.pid
    # Report it as Celery would, although the engine settles every job at its end.
    request.acknowledged = not getattr(request.task, "acks_late", False)
    return request


def _request_class(task: Any) -> Any:
    """Resolve ``task.Request``, which is a class or an import path."""
    setting = getattr(task, "Request", Request)
    if isinstance(setting, str):
        return symbol_by_name(setting)
    return setting


def _announce_unknown(consumer: Any, job: Any) -> None:
    """Report an unregistered task on its first delivery only. It is redelivered until a worker
    knows it."""
    if not job.first_time:
        return
    details = {"message": Message(job), "exc": KeyError(job.name), "name": job.name, "id": job.id}
    signals.task_unknown.send(sender=consumer, **details)
    is_kept = is_on(consumer.app.conf, "taskmq_keep_unknown_tasks")
    fate = "stays in its queue for a worker that knows it" if is_kept else "becomes a dead letter"
    consumer_logger.error(UNKNOWN_TASK, job.name, fate, job.id)


class Message:
    """An engine job with the interface of a kombu message. It is decoded lazily."""

    def __init__(self, job: Any) -> None:
        self.job = job
        self.headers: dict[str, Any] = job.request
        self.body = b""

    def start(self) -> None:
        """Do nothing: a job that no strategy holds runs anyway."""

    @property
    def payload(self) -> tuple[list[Any], dict[str, Any], dict[str, Any]]:
        args, kwargs = self.job.arguments
        embed = {
            name: self.headers.get(name) for name in ("callbacks", "errbacks", "chain", "chord")
        }
        return args, kwargs, embed

    @property
    def properties(self) -> dict[str, Any]:
        return dict(self.headers.get("properties") or {})

    @property
    def delivery_info(self) -> dict[str, Any]:
        return dict(self.headers.get("delivery_info") or {})


def default(
    task: Any,
    app: Celery,
    consumer: Any,
    info: Callable[..., Any] = logger.info,
    error: Callable[..., Any] = logger.error,
    task_reserved: Callable[[Any], Any] = state.task_reserved,
    to_system_tz: Callable[[Any], Any] = timezone.to_system,
    bytes: type = bytes,
    proto1_to_proto2: Callable[..., Any] = proto1_to_proto2,
) -> Callable[..., None]:
    """The default strategy: announce each message and let the worker run it.

    Custom strategies can delegate to it. The returned handler takes a message, ``body``, ``ack``,
    ``reject`` and ``callbacks``. A message that the application consumed from the broker itself
    runs in the consumer's pool (``consumer.on_task_request``), subject to its ETA, rate limit and
    revocation.
    """
    request_cls = create_request_cls(
        _request_class(task), task, consumer.pool, consumer.hostname, consumer.event_dispatcher, app
    )

    def task_message_handler(
        message: Any,
        body: Any,
        ack: Callable[..., Any],
        reject: Callable[..., Any],
        callbacks: Iterable[Callable[[Any], Any]],
        to_timestamp: Callable[[Any], float] = to_timestamp,
    ) -> None:
        if isinstance(message, Message):  # an engine job, passed on by a custom strategy
            held: Any = message
            announce(consumer, [held.job])
            held.start()
            return
        if body is None and "args" not in message.payload:
            content, headers, decoded = message.body, message.headers, False
            utc = app.uses_utc_timezone()
        else:
            legacy_body = message.payload if body is None else body
            convert = hybrid_to_proto2 if "args" in message.payload else proto1_to_proto2
            content, headers, decoded, utc = convert(message, legacy_body)
        request = request_cls(
            message,
            on_ack=ack,
            on_reject=reject,
            body=bytes(content) if isinstance(content, memoryview) else content,
            headers=headers,
            decoded=decoded,
            utc=utc,
            connection_errors=consumer.connection_errors,
        )
        if request.revoked():
            return
        signals.task_received.send(sender=consumer, request=request)
        if logger.isEnabledFor(logging.INFO):
            details = {"name": request.name, "id": request.id, "eta": request.eta}
            shown = {name: headers.get(f"{name}repr") or "" for name in ("args", "kwargs")}
            info(trace.LOG_RECEIVED, {**details, **shown}, extra={"data": {**details, **shown}})
        request.send_event("task-received", **_received_event_fields(request, headers))
        bucket = None if consumer.disable_rate_limits else consumer.task_buckets[task.name]
        if request.eta is not None:
            try:
                when = to_timestamp(to_system_tz(request.eta))
            except (OverflowError, ValueError) as exc:
                error("ETA %r of %s is no time: %r", request.eta, request, exc)
                request._report_to_backend(exc)
                request.reject(requeue=False)
                return
            callback, call_args = (
                (consumer.apply_eta_task, (request,))
                if bucket is None
                else (consumer._limit_post_eta, (request, bucket, 1))
            )
            request._eta_timer_entry = consumer.timer.call_at(
                when, callback, call_args, priority=TIMER_PRIORITY
            )
            task_scheduled(request)
        elif bucket is not None:
            consumer._limit_task(request, bucket, 1)
        else:
            task_reserved(request)
            for each in callbacks or ():
                each(request)
            consumer.on_task_request(request)

    return task_message_handler


def _received_event_fields(request: Any, headers: dict[str, Any]) -> dict[str, Any]:
    """The fields of a request's ``task-received`` event."""
    ids = {name: headers.get(name) for name in ("root_id", "parent_id")}
    instants = {name: getattr(request, name) for name in ("eta", "expires")}
    return {
        "name": request.name,
        "args": headers.get("argsrepr"),
        "kwargs": headers.get("kwargsrepr"),
        "retries": headers.get("retries", 0),
        **ids,
        **{name: value and value.isoformat() for name, value in instants.items()},
    }
