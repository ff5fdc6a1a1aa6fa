"""Convert Celery's task messages (protocol 2) to engine jobs, and back.

A message's headers go into ``Envelope.headers``, except the ones that the envelope already has (id,
task, eta, expires) and the ones at their default. A plain call stores three short headers.
`taskmq_celery.execution.request_fields` restores everything for ``task.request``.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

import msgspec
from kombu.utils.json import dumps, loads

import taskmq
from taskmq import Dependency, TaskContext
from taskmq.call import Options
from taskmq.errors import DecodeError
from taskmq.jobs.envelope import Envelope, Sealed
from taskmq.transport.job_states import states_of

from .codec import PREFIX, JsonCodec, KombuCodec, codec_name

__all__ = [
    "AWAIT_RESULT_TASK",
    "ERRBACKS_TASK",
    "MEMBER_TASK",
    "REVOKED_HEADER",
    "SAVED_GROUP",
    "Message",
    "are_listed",
    "call_of",
    "custom_headers",
    "errbacks_header",
    "errbacks_of",
    "followers_header",
    "job_priority",
    "remaining_countdown",
    "renamed",
    "requeued_envelope",
    "serializer_of",
    "stamp_values",
    "stamps_of",
    "task_id_of",
    "typed_headers",
    "with_id",
]

MAX_PRIORITY, MIN_PRIORITY = 9, -9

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
"""The protocol 2 headers that an envelope omits when they have this value."""

KEY = "taskmq_key"
"""The message property that carries a job's idempotency key."""
UNSTORED_PROPERTIES = frozenset({"correlation_id", "priority", "expiration", KEY})
"""Message properties that are not stored with the job."""

IN_ENVELOPE = frozenset({"id", "task", "eta", "expires", "argsrepr", "kwargsrepr"})
"""Headers that are computed on demand from the envelope or the arguments."""


# Envelope headers. Their names are stored with jobs, so they must not change.
PROPERTIES = "properties"
"""The message properties."""
ERRBACKS = "taskmq_errbacks"
"""The ``link_error`` signatures: JSON text, or the name of another codec and its base64 text."""
RELATIVE = "taskmq_relative"
"""The delays that count from the end of the predecessor."""
RETRIES = "retries"
"""The initial retry count."""
ID = "id"
"""The task id, if it differs from the job id."""
CHILDREN = "taskmq_children"
"""The results of the tasks that this job's success starts."""
JOINS = "taskmq_joins"
"""Set if the job waits for a group: `JOIN_SINGLE`, `JOIN_MEMBER` or `JOIN_NESTED`."""
GROUP_PREDECESSOR = "taskmq_above"
"""The job that this group, in turn, waits for."""
CHORD = "taskmq_chord"
"""The name and id of the chord body that waits for this job's group."""
REPRS = "taskmq_reprs"
"""The caller's ``argsrepr`` and ``kwargsrepr``."""
REQUEUED = "taskmq_requeued"
"""How many times the task has raised ``Reject(requeue=True)``."""
LIMITED = "taskmq_limited"
"""1 if a worker has queued the task again to add its limits. `REQUEUED` counts that too."""
LISTED = "taskmq_listed"
"""Whether the arguments were given as a list."""
MESSAGE, BODY = "taskmq_message", "taskmq_body"
"""Headers of a job that came in a Celery message: see `taskmq_celery.wire.messages`."""
PRIORITY = "taskmq_priority"
"""The priority that the caller gave, where the engine's differs (Redis runs 0 first)."""
NEXT, LINKS = "taskmq_next", "taskmq_links"
"""A native job's successors as signatures: see `celery._bridge.execution.successors`."""
ROUTES = "taskmq_routes"
"""The routes of the jobs that wait for this one: see `taskmq_celery.graph.routes`."""
FOLLOWERS = "taskmq_followers"
"""The jobs that are skipped first if this one is lost, apart from its links. A job lacks the header
if they were not known when it was stored."""
FORWARD = "taskmq_forward"
"""The queue to which a worker sends the job as a message, instead of running it."""
EDITS = "taskmq_edits"
"""``request.chain`` and ``request.callbacks`` as the attempt before has left them."""
EDITED = "an edit of request.chain or request.callbacks"
"""``revoked_by`` of the jobs that such an edit has removed."""
TRANSIENT = "taskmq_transient"
"""Set if no other job reads this job's record after its success."""
TYPED = "taskmq_typed"
"""The headers whose types JSON lacks, in kombu's tagged JSON."""
REVOKED_HEADER = "taskmq_revoked"
"""Set by a transport on a delivery whose task was revoked while its message was in the broker."""
STORED = "taskmq_stored"
"""Set on a Celery message that was written to the job store instead of a broker's queue."""
MAILBOX = "celery.mailbox"
"""The document kind of the signals for a task that is not a job yet."""
ERRBACKS_TASK = "taskmq_celery.errbacks"
MEMBER_TASK = "taskmq_celery.member"
AWAIT_RESULT_TASK = "taskmq_celery.await_result"
SAVED_GROUP = "celery.group"
"""The document kind of a saved ``GroupResult``."""
TOMBSTONE = "taskmq_celery.revoked"
"""The task and queue of a job that stands for a revoked message which is still in Redis."""
NO_JOB_ID = "taskmq_celery.nobody"
"""An id that no job has. A task that raises `Ignore` delegates its result to it."""

# The values of the JOINS header.
JOIN_SINGLE = 1
"""The job is the only one that waits for the group."""
JOIN_MEMBER = 2
"""The job is a member of another group, all of which waits for the group."""
JOIN_NESTED = 3
"""The job is the body of a chord that is itself a member of such a waiting group."""

INTERNAL_HEADERS = frozenset(
    {
        PROPERTIES,
        FORWARD,
        ERRBACKS,
        RELATIVE,
        CHILDREN,
        JOINS,
        GROUP_PREDECESSOR,
        CHORD,
        REPRS,
        LISTED,
        REQUEUED,
        LIMITED,
    }
    | {PRIORITY, NEXT, LINKS, EDITS, ROUTES, FOLLOWERS, TRANSIENT, TYPED}
)


def custom_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """The headers of a job that are neither in Celery's protocol nor internal."""
    known = {*DEFAULTS, *IN_ENVELOPE, *INTERNAL_HEADERS, RETRIES}
    return {name: value for name, value in headers.items() if name not in known}


def followers_header(envelope: Envelope) -> dict[str, list[str]]:
    """The `FOLLOWERS` header for a job that replaces this one, or joins its group."""
    followers = [] if envelope.workflow is None else envelope.headers.get(FOLLOWERS)
    return {} if followers is None else {FOLLOWERS: followers}


class Member(NamedTuple):
    """A canvas as JSON text, and its position in the workflow."""

    signature: str
    place: Any


class WorkflowAdditions:
    """The jobs that one run of a task adds to its workflow."""

    def __init__(
        self,
        is_in_workflow: bool = False,
        is_awaited: bool = False,
        origin: tuple[str, float, str] = ("", 0.0, ""),
    ) -> None:
        self.origin = origin
        """The id, enqueue time and codec of the running job."""
        self.is_in_workflow = is_in_workflow
        self.is_awaited = is_awaited
        """Whether a job waits for its result that is not among its own successors."""
        self.waiter_queue: str | None = None
        """Set once the task has taken a signature that can supply that result later."""
        self.has_left_workflow = False
        """Whether the task is being replaced by a canvas that travels in messages."""
        self.trail: list[Any] = []
        """The results of the tasks that its body has sent, and that its success starts."""
        self.members: list[Member] = []
        """The canvases that it adds to its enclosing group."""
        self.calls: list[taskmq.Call[Any]] = []
        """The calls that a native task adds (`taskmq.TaskContext.extend`)."""
        self.has_outcome = False
        """Whether the body has ended, so that only hooks are left to run."""
        self.is_over = False

    def add(self, member: Member) -> None:
        """Make a canvas part of the group. ``RuntimeError`` once the task has returned."""
        if self.is_over:
            raise RuntimeError("cannot add to the chord: the calling task has already finished")
        self.members.append(member)


class Message(msgspec.Struct, frozen=True, kw_only=True):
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
    errbacks: list[Any] = []
    may_merge: bool = False
    """Whether the task's unique key applies: nothing else refers to this message's id."""

    @property
    def ignore_result(self) -> bool:
        """Whether the task's result is ignored."""
        return bool(self.headers.get("ignore_result"))

    def with_header(self, name: str, value: Any) -> Message:
        """A copy with one more header, which the publisher's signals do not see."""
        return msgspec.structs.replace(self, headers={**self.headers, name: value})

    def as_request(self) -> dict[str, Any]:
        """The request that error callbacks get if the task never runs."""
        headers = {k: v for k, v in self.headers.items() if k not in INTERNAL_HEADERS}
        return {
            **headers,
            "args": list(self.args),
            "kwargs": dict(self.kwargs),
            "errbacks": self.errbacks,
            "properties": self.properties,
            "delivery_info": {"exchange": "", "routing_key": self.queue},
        }


def call_of(
    task: taskmq.Task[..., Any],
    message: Message,
    *,
    internal_headers: Mapping[str, Any] | None = None,
    after: tuple[Dependency, ...] = (),
    feeds: bool = False,
    workflow: str | None = None,
    result_ttl: float | None = None,
) -> taskmq.Call[Any]:
    """The engine call for a message. ``after`` lists its dependencies, ``feeds`` is true if other
    jobs need its result, and ``result_ttl`` overrides how many seconds a success is kept."""
    headers = _envelope_headers(message)
    headers.update(internal_headers or ())
    eta, expires = message.eta, message.expires
    if after:
        # Celery sends the message when its predecessor finishes, so delays count from then.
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
            unique=None if message.may_merge or task.policy.unique is None else False,
        ),
        after=after,
        feeds=feeds,
        workflow=workflow,
    )


def _envelope_headers(message: Message) -> dict[str, Any]:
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
    if typed := typed_headers(headers):
        headers[TYPED] = dumps(typed)
    extra = {
        name: value
        for name, value in message.properties.items()
        if value is not None and name not in UNSTORED_PROPERTIES
    }
    if extra:
        headers[PROPERTIES] = extra
    if message.errbacks:
        headers[ERRBACKS] = errbacks_header(message.errbacks, message.serializer)
    if are_listed(message.args):
        headers[LISTED] = True
    return headers


def errbacks_header(errbacks: list[Any], serializer: str) -> str | list[str]:
    """Their arguments are users' data, so they go through the task's serializer."""
    if serializer == "json" and JsonCodec.is_registered():
        return str(dumps(errbacks))
    data = KombuCodec(serializer, ()).encode(errbacks)
    return [serializer, base64.b64encode(data).decode()]


def errbacks_of(envelope: Envelope, accept: Iterable[str]) -> list[Any] | None:
    """The error callbacks of a native job. Raises `taskmq.errors.DecodeError`."""
    header = envelope.headers.get(ERRBACKS)
    if not header:
        return None
    if isinstance(header, str):
        return list(loads(header))
    serializer, text = header
    try:
        return list(KombuCodec(serializer, tuple(accept)).decode(base64.b64decode(text)))
    except Exception as error:  # serializers can raise anything
        raise DecodeError(f"cannot decode the errbacks of job {envelope.id}: {error}") from error


def serializer_of(envelope: Envelope) -> str | None:
    """The name or content type of the serializer that a task's arguments were sent with."""
    if BODY in envelope.headers:
        return str(envelope.headers[BODY][0])
    return envelope.codec.removeprefix(PREFIX) if envelope.codec.startswith(PREFIX) else None


def typed_headers(headers: Mapping[str, Any]) -> dict[str, Any]:
    """The headers that belong in `TYPED`."""
    return {k: v for k, v in headers.items() if k not in INTERNAL_HEADERS and _is_typed(v)}


def _is_typed(value: Any) -> bool:
    if value is None or isinstance(value, (str, int, float)):
        return False
    try:
        return '"__type__"' in dumps(value)
    except (TypeError, ValueError):  # kombu cannot encode it; the envelope's encoder may
        return False


def are_listed(args: Any) -> bool:
    """Whether the arguments were given as a list, where that shows in the request."""
    return isinstance(args, list) and bool(args)


def limits(pair: Any) -> tuple[float | None, float | None]:
    """The (hard, soft) time limits in seconds. 0, and a soft limit above the hard one, mean
    none."""
    hard, soft = pair or (None, None)
    hard, soft = float(hard) if hard else None, float(soft) if soft else None
    return hard, None if hard and soft and soft >= hard else soft


def job_priority(priority: Any) -> int | None:
    """Clamp a Celery priority to the engine's range. Higher runs first."""
    return None if priority is None else min(MAX_PRIORITY, max(MIN_PRIORITY, int(priority)))


# -- reading envelopes ---------------------------------------------------------------------------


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


# -- retries -------------------------------------------------------------------------------------


def requeued_envelope(ctx: TaskContext) -> Sealed:
    """The envelope after ``Reject(requeue=True)``. Its next run does not count as a retry."""
    headers = ctx.envelope.headers
    headers = {**headers, REQUEUED: headers.get(REQUEUED, 0) + 1}
    return ctx._runtime.seal_envelope(msgspec.structs.replace(ctx.envelope, headers=headers))


# -- delays that count from the end of the predecessor -------------------------------------------


def remaining_countdown(ctx: TaskContext) -> float | None:
    """The seconds that a chain step must still wait for its ``countdown``: 0 if it has none, and
    ``None`` if the step has expired."""
    relative = ctx.envelope.headers.get(RELATIVE)
    if relative is None or ctx.attempt > 1:
        return 0.0
    (record,) = states_of(ctx.app.transport, [relative["after"]])
    started = record.finished_at if record is not None else None
    if started is None:  # the predecessor is deleted, so there is no start time
        return 0.0
    now = ctx.clock.now()
    if "expires" in relative and now >= started + relative["expires"]:
        return None
    return max(0.0, float(started + relative.get("countdown", 0.0) - now))


def renamed(call: taskmq.Call[Any], job_id: str) -> taskmq.Call[Any]:
    """Copy a call under a new job id. The task id is kept in a header."""
    options, task_id = call.with_, call.id or call.with_.id
    options = replace(options, id=job_id, headers={ID: task_id, **(options.headers or {})})
    return msgspec.structs.replace(call, id=job_id, with_=options)


def with_id(message: Message, job_id: str) -> Message:
    """Copy a message under a new job id. The task id is kept in a header."""
    return msgspec.structs.replace(message, id=job_id, headers={**message.headers, ID: message.id})
