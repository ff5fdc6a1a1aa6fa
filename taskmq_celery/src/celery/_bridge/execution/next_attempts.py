"""Build a retry as the new envelope of the running job.

The store then ends one attempt and queues the next in one step, so an outage or a crash can neither
lose the retry nor double it. The job keeps its history, its steps and its place in a workflow.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from kombu.serialization import registry

from celery._bridge.engine import translated
from celery._bridge.publishing.destinations import destination
from celery._bridge.publishing.route import STEP
from celery._bridge.publishing.served_queues import needs_message
from celery._bridge.publishing.stepwise import capture_step
from celery._bridge.publishing.stored_messages import next_attempt
from celery._bridge.steps.suspension import has_steps, is_broker_message, without_ended_expiry
from celery.exceptions import ImproperlyConfigured, QueueNotFound
from taskmq import TaskContext
from taskmq.jobs.envelope import Sealed
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import message_parts
from taskmq_celery.message import BODY, MESSAGE, STORED, task_id_of
from taskmq_celery.wire.messages import BrokerMessage
from taskmq_celery.wire.mode import mode_of

from .native_retries import retry_envelope
from .retry_events import send_retry

if TYPE_CHECKING:
    from celery.app.base import Celery
    from celery.exceptions import Retry

    from .context import Context

__all__ = ["envelope_for"]


def envelope_for(
    app: Celery, ctx: TaskContext, request: Context, retry: Retry, *, is_hooked: bool
) -> Sealed | None:
    """The next attempt, or ``None`` if it is to be published as a message of its own.

    Raises what ``apply_async`` raises for arguments that cannot be sent.
    """
    if ctx.journal is not None and retry.overrides.isdisjoint(("args", "kwargs")):
        # The next run replays the recorded steps, and so repeats the changes to its arguments.
        job = ReceivedJob(ctx.app, ctx.delivery, ctx.envelope, ctx.worker)
        retry.sig["args"], retry.sig["kwargs"] = job.arguments
    headers, mode = ctx.envelope.headers, mode_of(app)
    is_native = MESSAGE not in headers
    if not is_native:
        is_listed = mode.has_lua_intake and STORED not in headers
        needs_broker = mode.sends_canvas_messages or is_broker_message(app.conf, ctx.envelope)
        may_stay = is_listed and not (needs_broker or is_hooked or retry.overrides)
        if may_stay and (listed := _listed_attempt(app, ctx, retry)):
            return listed
        is_hooked_step = is_hooked and STEP in request.properties
        if (is_listed or needs_broker) and not is_hooked_step and not has_steps(app.conf, ctx):
            return None
        if _leaves_for_celery(app, ctx, retry):
            return None
    with translated():
        if is_native and (ctx.envelope.workflow or not is_hooked):
            sealed = retry_envelope(app, ctx, request, retry.sig)
        elif captured := _capture(ctx, retry):
            sealed = next_attempt(app, ctx, *captured)
        else:  # a hook has suppressed it, or has sent it under another id
            retry.is_published = True
            return None
    return sealed if "expires" in retry.overrides else without_ended_expiry(ctx, sealed)


def _leaves_for_celery(app: Celery, ctx: TaskContext, retry: Retry) -> bool:
    """Whether the retry names a queue in which only a message would be run."""
    if "queue" not in retry.overrides:
        return False
    queue = destination(app.amqp, retry.sig.options)[0]
    return needs_message(app, ctx.envelope.task, queue) and not has_steps(app.conf, ctx)


def _capture(ctx: TaskContext, retry: Retry) -> tuple[BrokerMessage, str] | None:
    """The retry's message and queue. Its count leaves out the attempts that the store counts."""
    if BODY in ctx.envelope.headers:  # the task's own serializer may not fit these arguments
        content_type = ctx.envelope.headers[BODY][0]
        retry.sig.options.setdefault("serializer", registry.type_to_name[content_type])
    captured = capture_step(task_id_of(ctx.envelope), partial(send_retry, retry))
    if captured is None:
        return None
    message, queue = captured
    retries = message.headers.get("retries", retry.sig.options["retries"]) - ctx.attempt
    return message._replace(headers={**message.headers, "retries": retries}), queue


def _listed_attempt(app: Celery, ctx: TaskContext, retry: Retry) -> Sealed | None:
    """The retry of a message from a Redis list, if it would go to the same list."""
    from taskmq_celery.wire.redis.retries import as_taken_message  # needs redis-py

    if app.conf.task_protocol == 1:  # its count is inside its body
        return None
    try:
        captured = _capture(ctx, retry)
    except (ImproperlyConfigured, QueueNotFound):  # only the broker knows this route
        return None
    if captured is None:
        retry.is_published = True
        return None
    message, queue = captured
    priority = message_parts(ctx.envelope)[1].get("priority") or 0
    if (queue, message.properties["priority"] or 0) != (ctx.queue, priority):
        return None
    properties = {name: value for name, value in message.properties.items() if name != STEP}
    return as_taken_message(app, ctx, message._replace(properties=properties))
