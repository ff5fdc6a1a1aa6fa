"""Celery's task messages (protocol 2) as jobs of the engine, and back.

The headers of a message go into ``Envelope.headers``, less what the envelope says already (id,
task, eta, expires) and less what is at its default: a plain call stores three short headers.
`taskmq_celery.execution.request_fields` puts everything back, for ``task.request``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import msgspec
from kombu.utils.json import dumps, loads

import taskmq
from taskmq import Dependency, TaskContext
from taskmq.call import Options
from taskmq.envelope import Envelope, Sealed, embed

from .codec import codec_name
from .wire.priorities import engine_priority

__all__ = [
    "ERRBACKS_TASK",
    "MEMBER_TASK",
    "REVOKED_HEADER",
    "SAVED_GROUP",
    "Message",
    "are_listed",
    "call_of",
    "job_priority",
    "remaining_countdown",
    "renamed",
    "requeued_envelope",
    "retry_envelope",
    "stamp_values",
    "stamps_of",
    "task_id_of",
    "with_id",
]

BEST, WORST = 9, -9

DEFAULTS: Mapping[str, Any] = {
    "lang": "py",
    "shadow": None,
    "group": None,
    "group_index": None,
    "timelimit": [None, None],
    "root_id": None,
    "parent_id": None,
    "origin": None,
    "ignore_result": False,
    "replaced_task_nesting": 0,
    "stamped_headers": None,
    "stamps": {},
}
"""Headers of protocol 2 that are left out of an envelope where they have this value."""

KEY = "taskmq_key"
"""A message property of ours: the idempotency key of the job."""
NOT_KEPT = frozenset({"correlation_id", "priority", "expiration", KEY})
"""Message properties that a task's request does not have."""

IN_ENVELOPE = frozenset({"id", "task", "eta", "expires", "argsrepr", "kwargsrepr"})
"""Headers that are computed on demand from the envelope or the arguments."""

PROPERTIES, ERRBACKS, RELATIVE, RETRIES, ID, CHILDREN, JOINS, ABOVE, CHORD, REPRS, REQUEUED = (
    "properties",
    "taskmq_errbacks",
    "taskmq_relative",
    "retries",
    "id",
    "taskmq_children",
    "taskmq_joins",
    "taskmq_above",
    "taskmq_chord",
    "taskmq_reprs",
    "taskmq_requeued",
)
"""Headers of ours: message properties, ``link_error``, delays that count from the end of the job
before, the number of retries to begin with, an id that is not the job's own, the results of what
its end starts, whether it waits for a group, the job that this group waits for, name and id of what
waits for its group, what the caller wants to be shown instead of the arguments (``argsrepr``,
``kwargsrepr``), and how often the task has given itself back (``Reject(requeue=True)``)."""
LISTED = "taskmq_listed"
"""The internal header that says that the arguments were given as a list."""
MESSAGE, BODY = "taskmq_message", "taskmq_body"
"""Headers of a job that came in a Celery message: see `taskmq_celery.wire.messages`."""
PRIORITY = "taskmq_priority"
"""The priority that the caller gave, where the engine's differs (Redis runs 0 first)."""
NEXT, LINKS = "taskmq_next", "taskmq_links"
"""A native job's successors as signatures: see `celery._bridge.execution.successors`."""
EDITED = "an edit of request.chain or request.callbacks"
"""``revoked_by`` of the jobs that such an edit has removed."""
TYPED = "taskmq_typed"
"""The headers whose types JSON lacks, in kombu's tagged JSON."""
REVOKED_HEADER = "taskmq_revoked"
"""Set by a transport on a delivery whose task was revoked while its message was in the broker."""
ERRBACKS_TASK = "taskmq_celery.errbacks"
MEMBER_TASK = "taskmq_celery.member"
SAVED_GROUP = "celery.group"
"""The kind of document that holds a saved ``GroupResult``."""
TOMBSTONE = "taskmq_celery.revoked"
"""The task and queue of a job that stands for a revoked message which is still in Redis."""
NO_JOB_ID = "taskmq_celery.nobody"
"""No job has this id. A task that raises `Ignore` leaves its result to that one."""
JOINED, SPREAD, WITHIN = 1, 2, 3
"""What a task that waits for a group is: one for all, one of several, or one for all of a group
that is itself one of several."""
INTERNAL_HEADERS = frozenset(
    {PROPERTIES, ERRBACKS, RELATIVE, CHILDREN, JOINS, ABOVE, CHORD, REPRS, LISTED, REQUEUED}
    | {PRIORITY, NEXT, LINKS, TYPED}
)


class Member(NamedTuple):
    """A canvas as JSON text, and its position in the workflow."""

    signature: str
    place: Any


class WorkflowAdditions:
    """The jobs that one run of a task adds to its workflow."""

    def __init__(self, is_in_workflow: bool = False) -> None:
        self.is_in_workflow = is_in_workflow
        self.trail: list[Any] = []
        """Results of what its body has called, and of what its success starts."""
        self.members: list[Member] = []
        """What becomes part of the group that the task is in."""
        self.calls: list[taskmq.Call[Any]] = []
        """The same for a native task (`taskmq.TaskContext.extend`)."""
        self.is_over = False

    def add(self, member: Member) -> None:
        """Make a canvas part of the group. ``RuntimeError`` once the task has returned."""
        if self.is_over:
            raise RuntimeError("cannot add to the chord: the calling task has already finished")
        self.members.append(member)


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """One task message. ``eta`` and ``expires`` are seconds from now or aware datetimes."""

    task: str
    id: str
    args: Any
    kwargs: Mapping[str, Any]
    headers: dict[str, Any]
    properties: dict[str, Any]
    queue: str
    serializer: str = "json"
    priority: int | None = None
    eta: Any = None
    expires: Any = None
    store_result: bool | None = None
    errbacks: list[Any] = field(default_factory=list)

    @property
    def ignore_result(self) -> bool:
        """Whether the task's result is ignored."""
        return bool(self.headers.get("ignore_result"))

    def with_header(self, name: str, value: Any) -> Message:
        """A copy with one more header, which the publisher's signals do not see."""
        return replace(self, headers={**self.headers, name: value})

    def as_request(self) -> dict[str, Any]:
        """The request that error callbacks get if the task never runs."""
        headers = {k: v for k, v in self.headers.items() if k not in INTERNAL_HEADERS}
        return {
            **headers,
            "args": list(self.args),
            "kwargs": dict(self.kwargs),
            "errbacks": loads(dumps(self.errbacks)),
            "properties": self.properties,
            "delivery_info": {"exchange": "", "routing_key": self.queue},
        }


def call_of(
    task: taskmq.Task[..., Any],
    message: Message,
    *,
    after: tuple[Dependency, ...] = (),
    feeds: bool = False,
    workflow: str | None = None,
    result_ttl: float | None = None,
) -> taskmq.Call[Any]:
    """The engine call for a message. ``after`` are its dependencies, ``feeds`` says that other jobs
    need its result, and ``result_ttl`` overrides how many seconds a success is kept."""
    headers = _packed(message)
    eta, expires = message.eta, message.expires
    if after:
        # Celery sends the message when the job before is done, and counts from then.
        relative = {
            name: value
            for name, value in (("countdown", eta), ("expires", expires))
            if isinstance(value, (int, float))
        }
        if relative:
            headers[RELATIVE] = {**relative, "after": after[0].job}
        eta = None if "countdown" in relative else eta
        expires = None if "expires" in relative else expires
    hard, soft = limits(message.headers.get("timelimit"))
    return taskmq.Call(
        task,
        tuple(message.args),
        message.kwargs,
        Options(
            id=message.id,
            key=message.properties.get(KEY),
            queue=message.queue,
            eta=eta,
            expires=expires,
            timeout=soft,
            hard_timeout=hard,
            priority=job_priority(message.priority),
            headers=headers,
            store_result=message.store_result,
            result_ttl=result_ttl,
            codec=codec_name(message.serializer),
        ),
        after=after,
        feeds=feeds,
        workflow=workflow,
    )


def _packed(message: Message) -> dict[str, Any]:
    headers = {
        name: value
        for name, value in message.headers.items()
        if name not in IN_ENVELOPE and not (name in DEFAULTS and value == DEFAULTS[name])
    }
    if headers.get("root_id") == message.id:
        del headers["root_id"]
    if not headers.get(RETRIES):
        headers.pop(RETRIES, None)
    if message.headers.get(ID, message.id) != message.id:
        headers[ID] = message.headers[ID]
    typed = {k: v for k, v in headers.items() if k not in INTERNAL_HEADERS and _is_typed(v)}
    if typed:
        headers[TYPED] = dumps(typed)
    extra = {
        name: value
        for name, value in message.properties.items()
        if value is not None and name not in NOT_KEPT
    }
    if extra:
        headers[PROPERTIES] = extra
    if message.errbacks:
        headers[ERRBACKS] = dumps(message.errbacks)
    if are_listed(message.args):
        headers[LISTED] = True
    return headers


def _is_typed(value: Any) -> bool:
    if value is None or isinstance(value, (str, int, float)):
        return False
    try:
        return '"__type__"' in dumps(value)
    except (TypeError, ValueError):  # not for kombu; the envelope's encoder decides
        return False


def are_listed(args: Any) -> bool:
    """Whether the arguments were given as a list, where that shows in the request."""
    return isinstance(args, list) and bool(args)


def limits(pair: Any) -> tuple[float | None, float | None]:
    """The (hard, soft) time limits in seconds. 0, and a soft limit above the hard one, mean
    none."""
    hard, soft = (float(limit) if limit else None for limit in pair or (None, None))
    return hard, None if hard and soft and soft >= hard else soft


def job_priority(priority: Any) -> int | None:
    """Clamp a Celery priority to the engine's range. Higher runs first."""
    return None if priority is None else min(BEST, max(WORST, int(priority)))


# -- and back ------------------------------------------------------------------------------------


def task_id_of(envelope: Envelope) -> str:
    """The task's id. It differs from the job's when two jobs were published under one id."""
    return str(envelope.headers.get(ID, envelope.id))


def stamp_values(given: Any) -> set[Any]:
    """The values of a stamp, given as one or as several."""
    return set(given) if isinstance(given, (list, tuple, set, frozenset)) else {given}


def stamps_of(headers: Mapping[str, Any]) -> dict[str, set[Any]]:
    """The stamps of a task by name, from the headers of its envelope."""
    stamps: Any = headers.get("stamps") or {}
    return {name: stamp_values(stamps.get(name)) for name in headers.get("stamped_headers") or ()}


# -- running again -------------------------------------------------------------------------------


def retry_envelope(ctx: TaskContext, celery_task: Any, retry: Any) -> Sealed | None:
    """The envelope of the next attempt, from the signature of a ``Retry``.

    ``None`` if nothing but the time changes, which is the usual case: the stored one stays.
    Raises `taskmq.errors.EncodeError` and `taskmq.MessageTooLarge`.
    """
    changes = getattr(retry.sig, "retry_changes", None)
    if not changes:
        return None
    app, envelope = celery_task.app, ctx.envelope
    engine = ctx.app
    fields: dict[str, Any] = {}
    headers = dict(envelope.headers)
    if "args" in changes or "kwargs" in changes:
        arguments = (tuple(retry.sig["args"]), retry.sig["kwargs"])
        fields.update(_encoded(engine, arguments, envelope.codec))
        # The given arguments are all of them: what dependencies handed over is among them.
        fields["after"] = tuple(Dependency(one.job) for one in envelope.after)
    if changes.get("queue"):
        fields["queue"] = str(getattr(changes["queue"], "name", changes["queue"]))
    if changes.get("priority") is not None:
        fields["priority"] = job_priority(engine_priority(app, changes["priority"]))
        headers[PRIORITY] = changes["priority"]
    if "expires" in changes:
        fields["expires_at"] = app.amqp.instant(changes["expires"], ctx.clock.now())
    if changes.get("headers"):
        custom = {**loads(headers.get(TYPED, "{}")), **changes["headers"]}
        headers |= {**custom, TYPED: dumps({k: v for k, v in custom.items() if _is_typed(v)})}
    for name in ("shadow", "timelimit"):
        if name in changes:
            headers[name] = changes[name]
    return _changed(engine, envelope, headers=headers, **fields)


def requeued_envelope(ctx: TaskContext) -> Sealed:
    """The envelope after ``Reject(requeue=True)``. Its next run does not count as a retry."""
    headers = ctx.envelope.headers
    return _changed(
        ctx.app, ctx.envelope, headers={**headers, REQUEUED: headers.get(REQUEUED, 0) + 1}
    )


def _changed(engine: taskmq.App, envelope: Envelope, **fields: Any) -> Sealed:
    known = {name: getattr(envelope, name) for name in envelope.__struct_fields__}
    return engine.seal_envelope(type(envelope)(**{**known, **fields}))


def _encoded(engine: taskmq.App, arguments: tuple[Any, Any], codec: str) -> dict[str, Any]:
    """The fields of an envelope that hold arguments."""
    codec, encoded = engine.codecs.encode_many(arguments, codec)
    is_json = engine.codecs.is_json(codec)
    args, kwargs = (embed(data, is_json=is_json) for data in encoded)
    return {"args": args, "kwargs": kwargs, "codec": codec}


# -- delays that count from the end of the job before --------------------------------------------


def remaining_countdown(ctx: TaskContext) -> float | None:
    """The seconds that a chain step must still wait for its ``countdown``: 0 if it has none, and
    ``None`` if the step has expired."""
    relative = ctx.envelope.headers.get(RELATIVE)
    if relative is None or ctx.attempt > 1:
        return 0.0
    (record,) = ctx.app.transport.get([relative["after"]])
    started = record.finished_at if record is not None else None
    if started is None:  # the predecessor is deleted, so there is no start time
        return 0.0
    now = ctx.clock.now()
    if "expires" in relative and now >= started + relative["expires"]:
        return None
    return max(0.0, float(started + relative.get("countdown", 0.0) - now))


def renamed(call: taskmq.Call[Any], job_id: str) -> taskmq.Call[Any]:
    """Copy a call under a new job id. The task id is kept in a header."""
    options, own = call.with_, call.id or call.with_.id
    options = replace(options, id=job_id, headers={ID: own, **(options.headers or {})})
    return msgspec.structs.replace(call, id=job_id, with_=options)


def with_id(message: Message, job_id: str) -> Message:
    """Copy a message under a new job id. The task id is kept in a header."""
    return replace(message, id=job_id, headers={**message.headers, ID: message.id})
