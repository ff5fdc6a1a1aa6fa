"""Report the end of a task outside the tracer: after a time limit or ``SystemExit``, and for a
message that was revoked or lost."""

from __future__ import annotations

import logging
import pickle
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from signal import Signals
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec

from celery import signals, states
from celery._bridge.control.revocation import claim_unannounced, revokes_by_result
from celery._bridge.execution.callbacks import call_errbacks
from celery._bridge.execution.context import Context, is_from_message
from celery._bridge.execution.dropped_tasks import job_of
from celery._bridge.execution.outages import requeue_on_outage
from celery._bridge.execution.outcomes import exception_info, is_reported, send_failure
from celery.exceptions import (
    Retry,
    TaskRevokedError,
    Terminated,
    TimeLimitExceeded,
    WorkerLostError,
    WorkerShutdown,
    WorkerTerminate,
)
from celery.platforms import EX_FAILURE
from celery.utils.shutdown_requests import request_shutdown

from .custom_requests import call_hook, pickleable_info, running_request, take_request
from .eventloop import on_hub
from .events import EVENT, RESULT_KEY
from .strategy import revoked_requests

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "announce_dropped",
    "announce_unheld",
    "end_message",
    "receive_report",
    "report_end",
    "report_hard_limit",
    "report_lost",
    "report_revoked",
    "report_soft_limit",
    "report_unfinished",
    "stop_for_exit",
)

logger = logging.getLogger("celery.worker.request")

LOST = "lost"
"""The message of a child whose task raised ``SystemExit``."""
ENDED = "ended"
"""The message of a child that died in a hook after its task. Other messages name a request hook."""

P = ParamSpec("P")


def _on_hub(
    report: Callable[Concatenate[Any, Any, str, P], None],
) -> Callable[Concatenate[Any, Any, str, P], None]:
    """Run a report on the hub, since it calls request hooks, receivers or error callbacks."""

    @wraps(report)
    def run(task: Any, job: Any, hostname: str, /, *args: P.args, **kwargs: P.kwargs) -> None:
        on_hub(task.app, hostname, partial(report, task, job, hostname, *args, **kwargs))

    return run


def receive_report(app: Celery, job: Any, hostname: str, message: bytes) -> None:
    """In the worker: act on a message from the child that runs this job."""
    task = app._tasks[job.name]
    kind, args = pickle.loads(message)  # noqa: S301  # from our own child
    if kind in (EVENT, RESULT_KEY):
        if (events := app._eventers.get(hostname)) is None:  # the worker has stopped sending
            return
        if kind == EVENT:
            events.dispatcher.emit(*args)
        else:
            events.dispatcher.hold_for(task.backend, *args)
    elif kind == LOST:
        report_lost(task, job, hostname, *args)
    elif kind == ENDED:
        report_end(task, job, hostname, args[0], is_announced=args[1])
    else:
        on_hub(app, hostname, partial(call_hook, task, job, hostname, kind, *args))


def end_message(traced: Any) -> bytes:
    """In a child: what `report_end` needs if the child dies before it has reported this outcome."""
    if traced.info is None:
        end = 0, traced.retstr, traced.runtime
    else:
        end = 1, pickleable_info(traced.retval), None
    error = traced.info and traced.info.retval
    is_announced = isinstance(error, Retry) and error.is_announced
    return pickle.dumps((ENDED, (end, is_announced)))


@_on_hub
def report_end(
    task: Any,
    job: Any,
    hostname: str,
    end: tuple[int, Any, float | None],
    *,
    is_announced: bool = False,
) -> None:
    """Send the event of a run whose outcome is stored already, through ``Request.on_success``."""
    request = _reporting_request(task, job, hostname)
    request._report_to_backend = lambda _: None
    if is_announced:
        request.eventer = None
    _guarded(request, lambda: request.on_success(end))


def stop_for_exit(error: SystemExit, pool: str) -> bool:
    """Stop the worker if a task's ``SystemExit`` does that in this pool; return whether it does."""
    if isinstance(error, (WorkerShutdown, WorkerTerminate)):
        return pool in ("solo", "eventlet", "gevent") and request_shutdown(error)
    return pool == "solo" and request_shutdown(SystemExit(EX_FAILURE))


@_on_hub
def report_hard_limit(task: Any, job: Any, hostname: str, seconds: float) -> None:
    """Report a task that was killed at its time limit."""
    request = _reporting_request(task, job, hostname)
    limit = int(seconds) if seconds == int(seconds) else seconds
    _guarded(request, lambda: request.on_timeout(False, limit))
    _call_on_failure(request, TimeLimitExceeded(limit))


@_on_hub
def report_soft_limit(task: Any, job: Any, hostname: str, seconds: float) -> None:
    """Report a task that was interrupted at its soft time limit."""
    request = running_request(task, job, hostname)
    limit = int(seconds) if seconds == int(seconds) else seconds
    _guarded(request, lambda: request.on_timeout(True, limit))


def _call_on_failure(request: Any, error: Exception) -> None:
    """Call ``on_failure`` for a subclass's sake. The outcome has already been reported."""
    request._is_reported = True
    _guarded(request, lambda: request.on_failure(exception_info(error)))


@_on_hub
def report_lost(task: Any, job: Any, hostname: str, error: Exception) -> None:
    """Report a task whose process died, and that will not run again."""
    if job.send_to_worker is not None:
        job.send_to_worker(pickle.dumps((LOST, (error,))))
        return
    request = _reporting_request(task, job, hostname)
    _guarded(request, lambda: request.on_failure(exception_info(error)))


@_on_hub
def report_revoked(task: Any, job: Any, hostname: str, signum: int | None) -> None:
    """Report a running task that was terminated with ``signum``, or else has expired."""
    error = TaskRevokedError("terminated" if signum else "expired")
    report_unfinished(task.app, job.full_request, states.REVOKED, error)
    _announce_revoked(task.app, hostname, job.full_request, signum=signum, expired=not signum)
    if signum:
        _call_on_failure(take_request(task, job, hostname), Terminated(-signum))


def announce_dropped(
    app: Celery, hostname: str, job_id: str, name: str, reason: str, job: Any
) -> None:
    """Send the signal and the event for a job that ended without a run. ``job`` is its
    `ReceivedJob`, if the store has one."""
    request = revoked_requests.pop(job_id, None)
    if request is None:
        request = {"id": job_id, "task": name}
        with suppress(Exception):  # decoding the arguments can raise anything
            request = job.reported_request if job else request
    task = app._tasks.get(request["task"])
    if reason in ("expired", "revoked"):
        _announce_revoked(app, hostname, request, signum=None, expired=reason == "expired")
        return
    text = reason
    if reason == "worker_lost":
        error = WorkerLostError(f"Worker exited prematurely. Job: {job_id}.")
        send_failure(task, Context(request), error)
        text = repr(error)
    _send_event(
        app, hostname, task, "task-failed", uuid=request["id"], exception=text, traceback=None
    )


def announce_unheld(app: Celery, hostname: str) -> None:
    """Announce the tasks that were revoked while they waited in the store."""
    for record in claim_unannounced(app):
        job = job_of(app, record)
        announce_dropped(app, hostname, record.id, record.task, "revoked", job)


def _announce_revoked(
    app: Celery, hostname: str, request: dict[str, Any], *, signum: int | None, expired: bool
) -> None:
    task = app._tasks.get(request["task"])
    details = {"terminated": signum is not None, "signum": signum, "expired": expired}
    _send_event(app, hostname, task, "task-revoked", uuid=request["id"], **details)
    if signum is not None:
        with suppress(ValueError):  # real-time signals have no name
            details["signum"] = Signals(signum)  # receivers read its name and value
    signals.task_revoked.send(sender=task, request=Context(request), **details)


def _send_event(app: Celery, hostname: str, task: Any, type: str, **fields: Any) -> None:
    events = app._eventers.get(hostname)
    if events is not None and events.sends_events_for(task):
        events.emit(type, **fields)


def _reporting_request(task: Any, job: Any, hostname: str) -> Any:
    """A request whose ``on_timeout`` and ``on_failure`` report a job that the engine settles."""
    request = take_request(task, job, hostname)
    request.eventer = getattr(task.app._eventers.get(hostname), "dispatcher", None)
    request.acknowledged = True
    request._report_to_backend = partial(
        report_unfinished, task.app, job.full_request, states.FAILURE
    )
    return request


def report_unfinished(app: Any, request: dict[str, Any], state: str, exc: BaseException) -> None:
    """Report a task that ended as ``REVOKED`` or ``FAILURE`` without reaching the tracer's end.

    Stores the state, counts the chord part and ends the rest of the chain. Only a failure calls
    error callbacks. An error, or an outage that outlasts the retries, is logged.
    """
    context, task = Context(request), app._tasks.get(request.get("task"))
    backend = app.backend if task is None else task.backend
    if not is_from_message(context):
        context.chord = None  # the engine joins a native chord
    ignored = request.get("ignore_result")
    if ignored is None:
        ignored = getattr(task, "ignore_result", False)
    store = not ignored or context.chord or getattr(task, "store_errors_even_if_ignored", False)
    store = store or (state == states.REVOKED and "expired" not in exc.args)

    def report() -> None:
        stored = backend.get_state(context.id) if backend.written_by_worker else None
        if stored == states.SUCCESS:
            if context.chord:  # the process may have died between storing and counting
                backend._count_part(context, states.SUCCESS, backend.get_result(context.id))
            return
        # Writing it again would move the revocation's time, past a later call with this id.
        is_kept = stored == state == states.REVOKED and not context.chain and revokes_by_result(app)
        options = {"request": context, "store_result": bool(store) and not is_kept, "state": state}
        backend.mark_as_failure(context.id, exc, call_errbacks=False, **options)

    try:
        if is_from_message(context) or is_reported(backend, context):
            requeue_on_outage(context, report)
        if state == states.FAILURE:
            call_errbacks(app, context, exc, "")
    except Exception:
        logger.exception("Cannot report task %s as %s", context.id, state)


def _guarded(request: Any, report: Callable[[], Any]) -> None:
    try:
        report()
    except Exception:
        logger.exception("Cannot report the outcome of %r", request)
