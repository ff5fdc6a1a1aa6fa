"""Apply a retry's signature to the envelope of a native job."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from kombu.utils.functional import maybe_list
from kombu.utils.json import dumps
from msgspec.structs import replace

from celery._bridge.publishing.destinations import destination
from celery._bridge.steps.suspension import has_steps
from taskmq import Dependency, TaskContext
from taskmq.errors import EncodeError
from taskmq.frontend.running import with_stored_expiry
from taskmq.frontend.tasks import with_current_limits
from taskmq.jobs.envelope import Envelope, Sealed, embed, load
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_state import SUCCESSORS
from taskmq_celery.graph.segments import Segment
from taskmq_celery.message import (
    EDITS,
    ERRBACKS,
    PRIORITY,
    PROPERTIES,
    REQUEUED,
    RETRIES,
    TYPED,
    errbacks_header,
    job_priority,
    limits,
    serializer_of,
    typed_headers,
)
from taskmq_celery.wire.priorities import engine_priority

from .context import Context
from .rerouting import with_queue
from .retrying import options_of

if TYPE_CHECKING:
    from celery.app.base import Celery
    from celery.canvas import Signature

__all__ = ["retry_envelope"]

DESTINATION = ("queue", "exchange", "routing_key")


def retry_envelope(app: Celery, ctx: TaskContext, request: Context, retry: Signature) -> Sealed:
    """Raises `taskmq.errors.EncodeError` and `taskmq.MessageTooLarge`."""
    stored = load(ctx.delivery.envelope)  # the task may have changed the values of ctx.envelope
    job = ReceivedJob(ctx.app, ctx.delivery, stored, ctx.worker)
    before, options = options_of(Context(job.request), None, {}), retry.options
    changed = {name for name in {*before, *options} if before.get(name) != options.get(name)}
    now, headers = ctx.clock.now(), _headers(stored, before, options)
    headers[RETRIES] = options["retries"] - ctx.attempt + headers.get(REQUEUED, 0)
    fields = _argument_fields(ctx, retry)
    fields["eta"] = app.amqp.instant(options.get("eta") or options.get("countdown") or None, now)
    if changed.intersection(DESTINATION):
        fields["queue"], exchange, key = destination(app.amqp, options)
        route = {"exchange": exchange, "routing_key": key}
        headers[PROPERTIES] = {**headers.get(PROPERTIES, {}), **route}
    if "priority" in changed and options.get("priority") is not None:
        fields["priority"] = job_priority(engine_priority(app, options["priority"]))
        headers[PRIORITY] = options["priority"]
    if "expires" in changed:
        fields["expires_at"] = app.amqp.instant(options.get("expires"), now)
    elif stored.expires_at is not None:
        fields["expires_at"] = with_stored_expiry(ctx._runtime, stored).expires_at
    if changed & {"time_limit", "soft_time_limit"}:
        headers["timelimit"] = [options.get("time_limit"), options.get("soft_time_limit")]
        fields["hard_timeout"], fields["timeout"] = limits(headers["timelimit"])
    if "shadow" in changed:
        headers["shadow"] = options.get("shadow")
    if "link_error" in changed:
        errbacks = maybe_list(options.get("link_error")) or []
        headers[ERRBACKS] = errbacks_header(errbacks, serializer_of(ctx.envelope) or "json")
    if edits := _edits(request, options):
        headers[EDITS] = Segment([edits], []).as_header(ctx.app, ctx.envelope.codec)
    envelope = replace(stored, headers=headers, **fields)
    if envelope.queue != stored.queue and stored.workflow and not has_steps(app.conf, ctx):
        envelope = with_queue(app, replace(envelope, queue=stored.queue), envelope.queue)
    if "args" in fields:
        envelope = with_current_limits(ctx._runtime, stored, envelope)
    return ctx._runtime.seal_envelope(envelope)


def _headers(
    stored: Envelope, before: Mapping[str, Any], options: Mapping[str, Any]
) -> dict[str, Any]:
    """The stored headers, with the retry's custom headers and stamps."""
    dropped = {TYPED, *(before["headers"] or ())}
    given = dict(options.get("headers") or {})
    if (names := options.get("stamped_headers")) is not None:
        stamps = {name: options[name] for name in names if name in options}
        given.update(stamped_headers=names, stamps=stamps)
    if typed := typed_headers(given):
        given[TYPED] = dumps(typed)
    return {name: value for name, value in stored.headers.items() if name not in dropped} | given


def _argument_fields(ctx: TaskContext, retry: Signature) -> dict[str, Any]:
    """Nothing if the arguments are as they came: the results of a job's dependencies are stored
    apart, and may not fit an envelope's size or codec."""
    codecs, envelope = ctx.app.codecs, ctx.envelope
    args, kwargs = ReceivedJob(ctx.app, ctx.delivery, envelope, ctx.worker).arguments
    received, wanted = (list(args), kwargs), (list(retry["args"]), retry["kwargs"])
    try:
        codec, encoded = codecs.encode_many(wanted, envelope.codec)
    except EncodeError:
        if wanted == received:
            return {}
        raise
    with suppress(EncodeError):
        if codecs.encode_many(received, envelope.codec) == (codec, encoded):
            return {}
    new_args, new_kwargs = (embed(data, is_json=codecs.is_json(codec)) for data in encoded)
    after = tuple(Dependency(each.job) for each in envelope.after)  # their results are included
    return {"args": new_args, "kwargs": new_kwargs, "codec": codec, "after": after}


def _edits(request: Context, options: Mapping[str, Any]) -> dict[str, Any]:
    """The chain and the links of the retry, where the task may have changed them."""
    fields = vars(request)
    return {
        field: maybe_list(options.get(option)) or fields.get(field)
        for field, option in (("chain", "chain"), ("callbacks", "link"))
        if options.get(option) or (SUCCESSORS in fields and field in fields)
    }
