"""Give a job the rules of its task, if it was called by name and its caller did not know them.

A store cannot change the keys of a job. So a copy with the rules is stored, and the job takes over
that copy's outcome. The copy has an idempotency key, so that any worker can repeat both steps.
"""

from __future__ import annotations

import datetime
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq.base.slices import pages_of
from taskmq.call import Call, Options
from taskmq.codec import BUILT_IN
from taskmq.errors import ConfigError, DecodeError
from taskmq.jobs.envelope import DAY, Envelope, PendingRules, Sealed, fingerprint, seal
from taskmq.jobs.key_scopes import split_scope
from taskmq.jobs.limits import ordered_limit
from taskmq.jobs.task_options import TASK_OPTIONS
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import (
    Defer,
    Delegate,
    Delivery,
    Release,
    Rescheduling,
    Reservation,
    Settlement,
    reschedule,
)
from taskmq.transport.documents.declarations import DEFAULT_QUEUE, copy_id, jobs_with_pending_rules

from .capability_checks import check_jobs
from .named_calls import TaskFromDeclaration
from .task_declarations import DEFAULT_POLICY

if TYPE_CHECKING:
    from .runtime import Runtime

__all__ = ["hand_over", "hand_over_waiting_jobs", "with_arguments", "with_rules"]

FIELDS = {
    **{name: name for name, each in TASK_OPTIONS.items() if each.by_name and each.stored},
    "expires": "expires_at",
}
"""The options that a call can override, with their fields in the envelope."""
KEY_TTL = 30 * DAY
MIN_RESULT_TTL = 3600.0
"""A copy may finish before its job has been linked to it."""
BATCH = 200
ORDER_WAIT = 0.5
"""Seconds for which a job waits for an earlier one of its key that another worker holds."""


def with_rules(
    runtime: Runtime, envelope: Envelope, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Envelope | None:
    """The envelope with its task's rules, or ``None`` if it lacks none that still matters. Raises
    `ConfigError` if a key does not fit the arguments."""
    pending = envelope.pending_rules or PendingRules()
    own = pending.own_options
    task = runtime.app.call(envelope.task).task
    options = Options(headers=envelope.headers, **_own_options(envelope, own))
    call: Call[Any] = Call(task, tuple(args), kwargs, options, is_from_json=True)
    queue = envelope.queue
    if envelope.task in runtime.tasks:
        call = runtime.routing.apply(call)
        if runtime.config.default_queue != DEFAULT_QUEUE:
            queue = runtime.config.default_queue
    scope = tuple(sorted({*pending.scope_headers, *runtime.middleware.scope_headers}))
    policy, _, ruled, _ = runtime.envelope_builder.pattern_of(
        replace(call, scope_headers=scope), envelope.enqueued_at
    )
    fields = {
        field: getattr(ruled, field)
        for option, field in FIELDS.items()
        if option not in own and getattr(policy, option) != getattr(DEFAULT_POLICY, option)
    }
    if envelope.after or "eta" in own:  # the task's expiry could pass before the job is due
        fields.pop("expires_at", None)
    copy = replace(
        envelope,
        queue=call.with_.queue or policy.queue or queue,
        limits=ruled.limits or envelope.limits,
        fair=ruled.fair,
        unique=ruled.unique,
        dedup=ruled.dedup,
        eta=ruled.eta if ruled.unique and ruled.unique.debounce else envelope.eta,
        **fields,
    )
    if replace(copy, priority=envelope.priority) == envelope:
        return None
    return replace(
        copy,
        dedup_ttl=envelope.dedup_ttl if "dedup_ttl" in own else ruled.dedup_ttl,
        pending_rules=ruled.pending_rules and pending,
    )


def _own_options(envelope: Envelope, own: Sequence[str]) -> dict[str, Any]:
    """The options that the caller has set and that the task's keys depend on."""
    keys = {limit.kind: limit.key for limit in reversed(envelope.limits)}
    eta = envelope.eta and datetime.datetime.fromtimestamp(envelope.eta, datetime.timezone.utc)
    values = {
        "queue": envelope.queue,
        "eta": eta,
        "concurrency_key": keys.get("concurrency"),
        "rate_key": keys.get("rate"),
        "fair_key": envelope.fair and envelope.fair.key,
        "unique": envelope.unique is not None and split_scope(envelope.unique.key)[1],
        "dedup": envelope.dedup and split_scope(envelope.dedup)[1],
    }
    options = {name: values[name] for name in own if name in values}
    if envelope.workflow or envelope.after or envelope.feeds:  # such a job is never merged
        options["unique"] = False
    return options


def with_arguments(
    runtime: Runtime, envelope: Envelope, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Envelope:
    """The envelope with the results of its dependencies among its arguments, for a copy that has no
    dependencies. Raises `EncodeError`."""
    codec = None if envelope.codec in BUILT_IN else envelope.codec
    task = TaskFromDeclaration(envelope.task, DEFAULT_POLICY, {})
    call: Call[Any] = Call(task, tuple(args), kwargs, Options(codec=codec))
    own = runtime.fetch(runtime.seal(call, envelope.enqueued_at).envelope)
    return replace(envelope, args=own.args, kwargs=own.kwargs, codec=own.codec)


def hand_over(runtime: Runtime, delivery: Delivery, ruled: Envelope) -> Delegate | Defer:
    """Store the copy of a delivery, behind those of earlier calls if its task is ordered. ``ruled``
    is from `with_rules`. Raises `ConfigError` and `TransportError`."""
    copy = _copy_of(runtime, ruled)
    if runtime.capabilities is None:  # a child process that cannot reach the store
        return Delegate(delivery, [copy], copy.envelope.id)
    key = _ordered_key(copy)
    if key is not None and key in hand_over_waiting_jobs(runtime, ruled.task, before=ruled.id):
        return Defer(delivery, ORDER_WAIT)
    (stored,) = runtime.transport.enqueue([copy])
    return Delegate(delivery, (), stored.job_id)


def hand_over_waiting_jobs(runtime: Runtime, task: str, before: str | None = None) -> set[str]:
    """Store the copies of a task's jobs that lack rules, in order and from any queue, up to the job
    ``before`` that this worker holds. Raises `TransportError`.

    A job that another worker holds gets no copy, because an older worker runs it as it is. The
    later jobs of its ordered key get none either. The result has those keys. A job in a paused
    queue is linked to its copy when it is delivered.
    """
    store, waiting, holder = runtime.transport, [], None
    for job, envelope in jobs_with_pending_rules(store, task):
        if job.id == before:
            holder = job.worker
            break
        if copy := _copy_if_needed(runtime, job, envelope):
            waiting.append((job, copy))
    blocked: set[str] = set()
    for page in pages_of(waiting, BATCH):
        known = set(blocked)
        batch = [(job, copy) for job, copy in page if _may_copy(runtime, holder, known, job, copy)]
        taken = _take(runtime, [job for job, _ in batch])
        # Another worker may have taken a job since it was listed.
        records = store.get([job.id for job, _ in page])
        copies = {
            job.id: copy
            for (job, copy), record in zip(page, records, strict=True)
            if record
            and _may_copy(runtime, holder, blocked, job if job.id in taken else record, copy)
        }
        _delegate(runtime, taken, copies)
        for job, _ in batch:  # `_take` has removed the delay of those that are now released
            if job.id in taken and job.id not in copies and job.visible_at > runtime.clock.now():
                reschedule(store, job.id, job.visible_at)
    return blocked


def _may_copy(
    runtime: Runtime, holder: str | None, blocked: set[str], job: JobRecord, copy: Sealed
) -> bool:
    """Whether no worker runs the job without its rules, and its key is not in ``blocked``. If it
    may not be copied, its key is added there."""
    key = _ordered_key(copy)
    if key in blocked:
        return False
    is_own = job.state is JobState.RUNNING and job.worker == holder
    if job.state is JobState.QUEUED or is_own or runtime.transport.get([copy.envelope.id])[0]:
        return True
    if key is not None:
        blocked.add(key)
    return False


def _ordered_key(job: Sealed) -> str | None:
    limit = ordered_limit(job.envelope.limits)
    return None if limit is None else limit.key


def _take(runtime: Runtime, jobs: Sequence[JobRecord]) -> dict[str, Delivery]:
    """Reserve the queued ones among the jobs, also if they are delayed."""
    store, now = runtime.transport, runtime.clock.now()
    if not (queued := [job for job in jobs if job.state is JobState.QUEUED]):
        return {}
    for job in queued:
        if job.visible_at > now and isinstance(store, Rescheduling):
            store.reschedule(job.id, now)
    wanted = Reservation(
        queues={job.queue: 1 for job in queued},
        worker="taskmq",
        lease=runtime.config.lease,
        limit=len(queued),
        jobs=[job.id for job in queued],
    )
    return {delivery.job_id: delivery for delivery in store.reserve(wanted)}


def _delegate(
    runtime: Runtime, taken: Mapping[str, Delivery], copies: Mapping[str, Sealed]
) -> None:
    """Store the copies and link the taken jobs to them. Those without a copy are released."""
    answers = runtime.transport.enqueue(list(copies.values())) if copies else ()
    targets = {job_id: answer.job_id for job_id, answer in zip(copies, answers, strict=True)}
    settlements: list[Settlement] = [
        Delegate(delivery, (), targets[job_id]) if job_id in targets else Release(delivery)
        for job_id, delivery in taken.items()
    ]
    if settlements:
        runtime.transport.settle(settlements)


def _copy_if_needed(runtime: Runtime, job: JobRecord, envelope: Envelope) -> Sealed | None:
    """A job that is left out here is handled when it is delivered: with its inputs, or as an
    error."""
    if job.attempt > 1 or job.deliveries > 1 or job.reclaims or job.has_suspended:
        return None
    if any(dependency.into is not None for dependency in envelope.after):
        return None
    try:
        envelope = runtime.fetch(envelope)
        args, kwargs = runtime.arguments_of(envelope)
        ruled = with_rules(runtime, envelope, args, kwargs)
        return None if ruled is None else _copy_of(runtime, ruled)
    except (ConfigError, DecodeError):
        return None


def _copy_of(runtime: Runtime, ruled: Envelope) -> Sealed:
    """The store has accepted the job, so no limit of size or capacity refuses its copy."""
    own_id = copy_id(ruled.id)
    copy = replace(
        ruled,
        id=own_id,
        key=f"copy:{own_id}",
        key_ttl=KEY_TTL,
        fingerprint=fingerprint(Envelope(v=ruled.v, id="", task=ruled.task, queue="")).hex(),
        after=(),
        run_if="succeeded",
        feeds=False,
        store_result=ruled.store_result or ruled.feeds,
        result_ttl=max(ruled.result_ttl, MIN_RESULT_TTL),
    )
    sealed = seal(runtime.offload.send(copy) if runtime.offload else copy, sys.maxsize)
    if runtime.capabilities is not None:
        check_jobs([sealed], runtime.store_name, runtime.capabilities)
    return sealed
