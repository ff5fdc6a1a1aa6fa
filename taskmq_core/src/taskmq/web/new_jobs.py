"""Submit a job by its task's name, or a copy of a finished job."""

from __future__ import annotations

from dataclasses import dataclass, replace

import msgspec

from taskmq.admin.masking.redaction import JSON_CODECS
from taskmq.app import App
from taskmq.client.encrypted_stores import refuse_plaintext
from taskmq.codec import ENCRYPTED
from taskmq.codec.decimal_fields import with_decimal_text
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import ConfigError, MessageError
from taskmq.jobs.envelope import has_arguments, load
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.tasks.adoption import check_arguments
from taskmq.transport import keeps_jobs
from taskmq.transport.documents.repeated_secrets import REPEATED
from taskmq.transport.event_source import OBSERVED, event_source_of
from taskmq.transport.remote_control import NewJob

__all__ = ["Submitted", "copy_of", "submit", "why_not_run_again"]


@dataclass(frozen=True)
class Submitted:
    """``created`` is false if the task's ``key`` or ``unique`` matched an existing job."""

    id: str
    created: bool = True


def submit(app: App, job: NewJob) -> Submitted:
    """Raises `ConfigError` if the arguments do not fit the task, and `TransportError`."""
    try:
        if (ports := app._runtime.operator_ports) is not None:
            args, kwargs = with_decimal_text([list(job.args), job.kwargs], ())
            return Submitted(ports.send_job(replace(job, args=args, kwargs=kwargs)))
        return _submit_native(app, job)
    except TypeError as error:
        raise ConfigError(f"the arguments do not fit {job.task}: {error}") from None


def _submit_native(app: App, job: NewJob) -> Submitted:
    is_celery = job.task not in app.tasks and event_source_of(app.transport) is not None
    if is_celery or not keeps_jobs(app.transport):
        raise ConfigError("sending a Celery task needs its app: start the dashboard with --app")
    args, kwargs = job.args, job.kwargs
    if job.task in app.tasks:  # otherwise the numbers are stored as they were written
        args, kwargs = app.tasks[job.task]._taskmq_spec.from_exact_json(args, kwargs)
    call = msgspec.structs.replace(app.call(job.task, *args, **kwargs), is_from_json=True)
    call = call.options(queue=job.queue, eta=job.eta, key=job.key)
    check_arguments(call.task, tuple(args), kwargs)
    if (original := job.original) is not None:
        call = call.options(
            priority=original.priority,
            timeout=original.timeout,
            hard_timeout=original.hard_timeout,
            headers={name: each for name, each in original.headers.items() if name != REPEATED},
        )
    refuse_plaintext(app._runtime)
    result = call.submit()
    return Submitted(result.id, result.created)


def why_not_run_again(job: JobRecord) -> str:
    """Why `copy_of` refuses a job, as the end of a sentence; empty if it does not."""
    if job.state not in TERMINAL:
        return "it has not finished"
    try:
        envelope = load(job.envelope)
    except MessageError:
        envelope = None
    if envelope is None or not has_arguments(envelope):
        return "its arguments were not kept whole"
    if any(each.into is not None for each in envelope.after):
        return "it takes arguments from other jobs of its workflow"
    if envelope.codec == ENCRYPTED:
        return "its arguments are encrypted with a key that the dashboard lacks"
    if OBSERVED in envelope.headers:
        return "its arguments are known only as a worker printed them"
    if envelope.codec not in (*JSON_CODECS, OFFLOADED):
        return "the dashboard decodes only JSON arguments"
    return ""


def copy_of(app: App, job: JobRecord) -> NewJob:
    """A job with the same arguments, outside any workflow. Raises `ConfigError`, and the errors of
    `App.arguments_of`."""
    if reason := why_not_run_again(job):
        raise ConfigError(reason)
    envelope = app._runtime.fetch(load(job.envelope))
    if envelope.codec not in JSON_CODECS:
        raise ConfigError("the dashboard decodes only JSON arguments")
    args, kwargs = app._runtime.exact_arguments_of(envelope)
    if job.dead_reason == "submit_refused":  # it has never had its task's queue and options
        return NewJob(job.task, args, kwargs)
    return NewJob(job.task, args, kwargs, job.queue, envelope)
