"""Let a native workflow wait for a task that has left it and travels in a message.

A task leaves when it saves its signature and raises ``Ignore``, when a replacement or an added
part is a task that only other workers know, or when its new queue has no taskmq worker. It takes
its links and the rest of its chain with it, as in Celery. A chord cannot leave the store. So if one
waits for the task, a waiter job takes the task's place, and the message gets a link and an error
callback that signal its end to the waiter. Any Celery worker sends those, whatever becomes of the
task's result.

The waiter also reads the result backend, because a revoked task calls neither.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from kombu.utils.functional import maybe_list

from celery import states
from celery._bridge.engine import engine_for, translated
from celery._bridge.publishing.route import as_messages
from celery.canvas.message_form import derived_id
from celery.exceptions import ChordError
from taskmq import TaskContext
from taskmq.call import Call, Options, Replacement
from taskmq.errors import ReleaseJob, TransportError
from taskmq.states import TERMINAL
from taskmq.transport import checkpoints_of
from taskmq.transport.documents import step_records
from taskmq.transport.job_states import states_of
from taskmq_celery.codec import PREFIX
from taskmq_celery.configuration.engine_config import result_ttl
from taskmq_celery.execution.request_state import ADDITIONS, FOLLOWS, JOB, SUCCESSORS
from taskmq_celery.execution.result_encoding import ResultEncoder
from taskmq_celery.graph.signatures import REPORT_TASK
from taskmq_celery.message import AWAIT_RESULT_TASK, FORWARD, NO_JOB_ID, followers_header

from .callbacks import take_over_successors
from .outages import requeue_on_outage
from .rerouting import route_successors
from .successors import Successors

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "await_result",
    "forward",
    "ignored_ending",
    "is_awaited",
    "link_reports",
    "prepare_to_resume",
    "report",
    "resuming_options",
    "waiter_for",
    "waiter_queue",
)

logger = logging.getLogger("celery.worker.request")

MIN_INTERVAL, MAX_INTERVAL = 10.0, 300.0
"""Bounds in seconds of the pause between reads of the backend: a tenth of the time waited."""
REPORT = step_records.SIGNAL + "report"
"""The waiter's document for the report. Only the first is kept."""


# -- the task that leaves ------------------------------------------------------------------------


def is_awaited(request: Any) -> bool:
    """Whether a job other than its own successors waits for a step of a native workflow."""
    fields = vars(request)
    source = fields.get(SUCCESSORS) or fields[ADDITIONS]
    return request.chord is not None or bool(source.is_awaited)


def prepare_to_resume(app: Celery, request: Any) -> str | None:
    """Move a native job's successors into its request. Returns its waiter's queue, if it needs a
    waiter."""
    additions = vars(request).get(ADDITIONS)
    if additions is None or not additions.is_in_workflow or additions.is_over:
        return None
    additions.is_awaited = is_awaited(request)
    queue = additions.waiter_queue = waiter_queue(app, request) if additions.is_awaited else None
    take_over_successors(app, request, has_hooks=True)
    return queue


def waiter_queue(app: Celery, request: Any) -> str:
    """The queue of the task after the running one. In Celery, that is the only queue which the
    task's worker has to know, and the only one that needs a worker."""
    route_successors(app, request)
    if request.chord:
        following = request.chord["options"].get("task_id")
    else:  # its links come before the next step
        following = next((each[0][0] for each in reversed(vars(request).get(FOLLOWS) or ())), None)
    # A group has no job of its own; the running job's queue stands in for it.
    ids = list(filter(None, (following, vars(request)[ADDITIONS].origin[0])))

    def read() -> str:
        with translated():
            queues = [job.queue for job in states_of(engine_for(app).transport, ids) if job]
        return queues[0] if queues else app.conf.task_default_queue

    return requeue_on_outage(request, read)


def resuming_options(
    app: Celery, request: Any, options_with: Callable[[dict[str, Any]], dict[str, Any]]
) -> dict[str, Any]:
    """The options of a signature that repeats a native job and continues its canvas.
    ``options_with`` returns the request's options, with some replaced."""
    fields = vars(request)
    if fields[ADDITIONS].has_outcome and JOB in fields:
        # The stored jobs end with this run, and its chord counts it. The signature gets copies.
        with translated():
            chain, links = Successors(app, fields[JOB]).remaining(fields)
        return options_with({"chain": chain or None, "link": links or None, "chord": None})
    queue = prepare_to_resume(app, request)
    options = options_with({})
    if queue is None:
        return options
    on_success, on_error = _reports(app, request, request.id, queue)
    return {
        **options,
        "chord": None,
        "ignore_result": False,
        "link": [*(maybe_list(options["link"]) or ()), on_success],
        "link_error": [*(maybe_list(options["link_error"]) or ()), on_error],
    }


def link_reports(app: Celery, request: Any, sig: Any, task_id: str, queue: str) -> None:
    """Make a canvas report its end to the waiter of ``task_id``."""
    on_success, on_error = _reports(app, request, task_id, queue)
    sig.link(on_success)
    sig.link_error(on_error)


def _reports(app: Celery, request: Any, task_id: str, queue: str) -> list[Any]:
    job_id, enqueued_at, codec = vars(request)[ADDITIONS].origin
    options = {"queue": queue, "ignore_result": True}
    if codec.startswith(PREFIX):  # not so in a workflow of the native API
        options["serializer"] = codec.removeprefix(PREFIX)
    target = {"waiter": _waiter_id(job_id, enqueued_at, task_id), "origin": job_id, "codec": codec}
    return [
        app.signature(REPORT_TASK, kwargs={"state": state, **target}, options=dict(options))
        for state in (states.SUCCESS, states.FAILURE)
    ]


def _waiter_id(job_id: str, enqueued_at: float, task_id: str) -> str:
    """The same for each delivery of a job, but new when a frozen canvas is applied again."""
    return derived_id(job_id, enqueued_at, task_id, "waiter")


def forward(task: Any, ctx: TaskContext, request: Any) -> Replacement:
    """Publish a job that has the header `FORWARD`. Raises `Reject` if an outage lasts."""
    signature = task.signature_from_request(request, queue=ctx.envelope.headers[FORWARD])
    with as_messages():
        requeue_on_outage(request, signature.apply_async)
    return ignored_ending(ctx, task, request.id, vars(request)[ADDITIONS].waiter_queue)


def ignored_ending(ctx: TaskContext, task: Any, task_id: str, queue: str | None) -> Replacement:
    """The ending of a job that raised ``Ignore``. ``queue`` is its waiter's, if it has one."""
    if queue is None:
        return Replacement((), NO_JOB_ID)
    waiter = waiter_for(ctx, task.name, task_id, queue)
    return Replacement((waiter,), str(waiter.with_.id))


def waiter_for(ctx: TaskContext, name: str, task_id: str, queue: str) -> Call[Any]:
    """A job of the running job's workflow that ends with the result of a task in a message."""
    envelope, task = ctx.envelope, ctx.app.tasks[AWAIT_RESULT_TASK]
    waiter = _waiter_id(ctx.id, envelope.enqueued_at, task_id)
    headers = followers_header(envelope)
    options = Options(
        id=waiter, queue=queue, codec=envelope.codec, store_result=False, headers=headers
    )
    arguments = name, task_id, ctx.clock.now()
    return Call(task, arguments, with_=options, workflow=envelope.workflow, feeds=True)


# -- the report ----------------------------------------------------------------------------------


def report(task: Any, value: Any, *, state: str, waiter: str, origin: str, codec: str) -> None:
    """Signal a waiter. ``value`` is a result, or the id of the task that has failed.

    The waiter is stored when the job ``origin`` ends its run, so a report can be early. It is
    dropped if neither job is unfinished.
    """
    engine = engine_for(task.app)

    def is_early() -> bool:
        with translated():
            store, payload = engine.transport, engine.codecs.encode(value, codec)
            signal = step_records.encode(step_records.SentSignal(state, 0, payload))
            (job,) = store.get([origin])
            is_stored = checkpoints_of(store).wake(waiter, {REPORT: signal}, any_delay=True)
        return not is_stored and job is not None and job.state not in TERMINAL

    if requeue_on_outage(task.request, is_early):
        raise task.retry(countdown=min(task.request.retries + 1, MAX_INTERVAL))


# -- the waiter ----------------------------------------------------------------------------------


def await_result(app: Celery, ctx: TaskContext, name: str, task_id: str, since: float) -> Any:
    """End as the task with this id has ended, or poll again later."""
    waited, backend = ctx.clock.now() - since, app._tasks.get(name, app).backend
    expires = result_ttl(app.conf.result_expires)
    interval = min(max(MIN_INTERVAL, waited / 10), MAX_INTERVAL, expires / 4)
    later, encoder = ReleaseJob("no result yet", delay=interval), ResultEncoder(ctx, ignored=False)
    try:
        signal = step_records.read(ctx.app.transport, ctx.id).signals.get(REPORT)
    except TransportError as error:
        raise later from error
    value = None if signal is None or signal.value is None else ctx.app.codecs.decode(signal.value)
    if signal is not None and signal.name == states.SUCCESS:
        return encoder.encode(value, [])
    meta = _stored(backend, task_id)
    if meta.get("status") in states.PROPAGATE_STATES:
        raise meta["result"]
    if signal is not None:
        raise ChordError(f"Task {value} has failed, and its error is not stored")
    if meta.get("status") == states.SUCCESS:
        return encoder.encode(meta["result"], [])
    if not backend.chord_expires or waited < backend.chord_expires:
        raise later
    logger.warning("Task %s[%s] has not ended in time; its chord will not run", name, task_id)
    return Replacement((), NO_JOB_ID)


def _stored(backend: Any, task_id: str) -> dict[str, Any]:
    """A task's record in the result backend; empty if a worker cannot read it."""
    if not backend.written_by_worker:
        return {}
    try:
        return dict(backend._read_once(task_id))
    except Exception as error:  # each backend has its own errors
        logger.warning("Cannot read the result of task %s: %r", task_id, error)
        return {}
