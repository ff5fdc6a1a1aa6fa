"""Build the job for each run of a schedule from a stored template."""

from __future__ import annotations

import datetime
from typing import Any, NamedTuple

import msgspec

from taskmq.app import App
from taskmq.base.warn_once import warn_once
from taskmq.call import Call
from taskmq.client.capability_checks import check_jobs
from taskmq.codec import TAGGED
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import ConfigError, TaskmqError, TransportError, UnknownTask
from taskmq.jobs.envelope import Envelope, Sealed
from taskmq.jobs.key_scopes import check_scope
from taskmq.jobs.limits import Capacity
from taskmq.jobs.options import OPTION_NAMES
from taskmq.schedule import Schedule
from taskmq.schedule.definition import OWN_OPTIONS

__all__ = [
    "DUE_AT",
    "SCHEDULE",
    "RunRefused",
    "ScheduledJob",
    "Template",
    "extra_job_of",
    "job_of",
    "template_of",
    "with_submitters_scope",
]

UTC = datetime.timezone.utc
SCHEDULE = "taskmq-schedule"
"""Header of a job that was scheduled: the schedule's name."""
DUE_AT = "taskmq-due-at"
"""Header: the instant it was due, as epoch seconds."""
KEY_TTL = 7 * 86_400.0
"""The lifetime of a run's idempotency key. It must outlast a failover between enqueueing a run and
recording it."""


class Template(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A job without an id, with relative times. It includes the task's policy and encoded
    arguments, so the leader does not need the task's code."""

    envelope: Envelope
    capacity: Capacity | None = None
    applied_middleware: tuple[str, ...] = ()
    """The middleware that saw the call when the schedule was added. Runs keep what it set."""


class ScheduledJob(NamedTuple):
    """One run of a schedule. ``calls`` holds its call if middleware has seen it."""

    sealed: Sealed
    calls: tuple[Call[Any], ...] = ()


class RunRefused(TaskmqError):
    """A router or middleware raised for one run of a schedule."""


def with_submitters_scope(app: App, schedule: Schedule) -> tuple[Schedule, Template]:
    """A schedule with the changes of middleware that knows its submitter, such as a tenant, and its
    template. Raises as `template_of` does, and what that middleware raises."""
    before = _call_of(app, schedule)
    call, names = app._runtime.middleware.apply_scope(before)
    if not names:
        return schedule, template_of(app, schedule)
    options = {
        name: value
        for name in sorted(OPTION_NAMES - OWN_OPTIONS)
        if (value := getattr(call.with_, name)) != getattr(before.with_, name)
    }
    schedule = msgspec.structs.replace(
        schedule, args=call.args, kwargs=dict(call.kwargs), options={**schedule.options, **options}
    )
    template = template_of(app, schedule)
    check_scope(template.envelope, call.unscoped_headers, app._runtime.middleware.scope_headers)
    return schedule, msgspec.structs.replace(template, applied_middleware=names)


def template_of(app: App, schedule: Schedule) -> Template:
    """Raises `UnknownTask`, `MessageError`, and `ConfigError` where options or arguments do not
    fit, or the store cannot do what the task needs."""
    call = _call_of(app, schedule)
    try:
        call = app.routing.apply(call)
    except TaskmqError:
        raise
    except Exception as error:
        raise ConfigError(f"its router raised {error!r}") from error
    sealed = app._runtime.seal(app._runtime.middleware.scoped(call), 0.0)
    check_jobs([sealed], app._runtime.store_name, app.transport.capabilities)
    envelope = app._runtime.fetch(sealed.envelope)
    if app._runtime.offload is not None and sealed.envelope.codec == OFFLOADED:
        app._runtime.offload.discard(sealed.envelope)  # each run has a payload of its own
    return Template(
        envelope=msgspec.structs.replace(envelope, id="", key_ttl=KEY_TTL),
        capacity=sealed.capacity,
    )


def _call_of(app: App, schedule: Schedule) -> Call[Any]:
    try:
        task = app.tasks.resolve(schedule.task)
    except UnknownTask:
        if (foreign := app._runtime.front_end.foreign_task(schedule.task)) is None:
            raise
        task = foreign
    try:
        call = task.call(*schedule.args, **schedule.kwargs).options(**schedule.options)
    except TypeError as error:
        raise ConfigError(f"the arguments do not fit: {error}") from None
    return msgspec.structs.replace(call, is_from_json=True)


def job_of(
    app: App, schedule: Schedule, template: Template, due: datetime.datetime, now: float
) -> ScheduledJob:
    """Build the job for a due time, enqueued at ``now``. Raises `MessageError`,
    `PayloadUnavailable` and `RunRefused`."""
    return _job(
        app,
        schedule,
        template,
        now,
        key=f"schedule:{schedule.name}:{due.astimezone(UTC).isoformat()}",
        eta=due.timestamp() + schedule.delay(due) if schedule.jitter else None,
        headers=_headers(schedule, template, due.timestamp()),
    )


def extra_job_of(app: App, schedule: Schedule, template: Template, now: float) -> ScheduledJob:
    """A manually triggered run. Raises as `job_of` does."""
    return _job(app, schedule, template, now, headers=_headers(schedule, template, now))


def _headers(schedule: Schedule, template: Template, due_at: float) -> dict[str, object]:
    return {**template.envelope.headers, SCHEDULE: schedule.name, DUE_AT: due_at}


def _job(
    app: App,
    schedule: Schedule,
    template: Template,
    now: float,
    **fields: Any,
) -> ScheduledJob:
    """Middleware needs a call, so it sees only the runs of tasks that this process has."""
    if not app._runtime.middleware.wraps_submits or template.envelope.task not in app.tasks:
        return ScheduledJob(
            _sealed(app, template, now, **_debounced(schedule, template, now, fields))
        )
    options = {name: value for name, value in fields.items() if value is not None}
    if "eta" in options:
        options["eta"] = datetime.datetime.fromtimestamp(options["eta"], UTC)
    if _would_starve(schedule, template, now):
        options["unique"] = False
    if template.envelope.codec == TAGGED:  # the stored schedule has the arguments as plain JSON
        args, kwargs = app.arguments_of(template.envelope)
        schedule = msgspec.structs.replace(schedule, args=tuple(args), kwargs=kwargs)
    call = _call_of(app, schedule).options(**options)
    try:
        if template.applied_middleware:
            (call,) = app._runtime.middleware.before_submit(
                [app.routing.apply(call)], template.applied_middleware
            )
        else:
            (call,) = app._runtime.before_submit([call])
    except TransportError:
        raise
    except Exception as error:
        raise RunRefused(f"a run of schedule {schedule.name!r} was refused: {error!r}") from error
    call = call.options(key=fields.get("key", call.with_.key), key_ttl=KEY_TTL)
    call = msgspec.structs.replace(call, unscoped_headers={})  # A scheduler serves no tenant.
    try:
        return ScheduledJob(app._runtime.seal(call, now), (call,))
    except BaseException as error:
        app._runtime.middleware.on_submit_error([call], error)
        raise


def _debounced(
    schedule: Schedule, template: Template, now: float, fields: dict[str, Any]
) -> dict[str, Any]:
    """``fields`` with the times of the task's ``debounce``, which are relative in the template."""
    unique, delay = template.envelope.unique, template.envelope.eta
    if (
        unique is None
        or not unique.debounce
        or delay is None
        or _would_starve(schedule, template, now)
    ):
        return fields
    eta = max(fields.get("eta") or now, now + delay)
    deadline = None if unique.deadline is None else max(eta, now + unique.deadline)
    return {**fields, "eta": eta, "unique": msgspec.structs.replace(unique, deadline=deadline)}


def _would_starve(schedule: Schedule, template: Template, now: float) -> bool:
    """Whether each run would restart the debounce delay of the one before it, for ever."""
    unique, delay = template.envelope.unique, template.envelope.eta
    if unique is None or not unique.debounce or unique.deadline is not None or delay is None:
        return False
    first = schedule.next_after(datetime.datetime.fromtimestamp(now, UTC))
    second = first and schedule.next_after(first)
    if first is None or second is None or (second - first).total_seconds() > delay:
        return False
    warn_once(
        "debounced schedule",
        schedule.name,
        f"schedule {schedule.name!r} is due more often than its task's debounce of {delay:g} s, so "
        "its runs are not debounced. To debounce them, give the task a debounce_max_wait",
    )
    return True


def _sealed(app: App, template: Template, now: float, **fields: object) -> Sealed:
    relative = template.envelope
    expires_at = None if relative.expires_at is None else now + relative.expires_at
    envelope = msgspec.structs.replace(
        relative, id=app._runtime.new_id(now), enqueued_at=now, expires_at=expires_at, **fields
    )
    sealed = app._runtime.seal_envelope(envelope)
    return Sealed(sealed.envelope, sealed.data, template.capacity)
