"""Check an operator's edit of a job as a worker would, before anything is stored."""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from taskmq.admin.masking.declared_parameters import parameters_for_display
from taskmq.admin.queue_names import check_queue
from taskmq.errors import ConfigError, DecodeError, MessageError
from taskmq.jobs.dependency_inputs import with_inputs
from taskmq.jobs.envelope import Envelope
from taskmq.records import JobRecord

from .job_limits import with_current_limits

if TYPE_CHECKING:
    from .runtime import Runtime

__all__ = ["checked_edit"]

Arguments = tuple[Sequence[Any], dict[str, Any]]


def checked_edit(runtime: Runtime, job: JobRecord, before: Envelope, after: Envelope) -> Envelope:
    """``after`` with its current limits. Raises `ConfigError` if it could not run."""
    if after.queue != before.queue:
        check_queue(runtime.job_store, runtime.app.queues(), after.queue, may_be_new=True)
    if (before.args, before.kwargs) != (after.args, after.kwargs):
        runtime.app.load()
        if problem := _problem(runtime, job, before, after):
            text = runtime.masked(problem, after, field="error")
            raise ConfigError(f"nothing was changed: the arguments do not fit {after.task}: {text}")
    return with_current_limits(runtime, before, after)


def _problem(runtime: Runtime, job: JobRecord, before: Envelope, after: Envelope) -> str:
    task = runtime.tasks.find(after.task) if runtime.operator_ports is None else None
    if task is None:
        return _problem_by_signature(runtime, job, before, after)
    spec = task._taskmq_spec
    args: Sequence[Any]
    args, kwargs = spec.from_exact_json(*runtime.exact_arguments_of(after))
    try:
        spec.check(*_with_placeholders(after, (args, kwargs)))
        if all(each.into is None for each in after.after):  # the types of inputs are unknown
            for converter in filter(None, (spec.converter, spec.plain_converter)):
                args, kwargs = converter(args, kwargs)
    except (TypeError, DecodeError) as error:
        return str(error).removeprefix(after.task)
    return ""


def _problem_by_signature(
    runtime: Runtime, job: JobRecord, before: Envelope, after: Envelope
) -> str:
    """For a Celery task, or one that only a worker has declared. A decorator may supply arguments,
    so a signature counts only if it explains what happened to the old ones."""
    signature = parameters_for_display(runtime, after.task).signature()
    if signature is None:
        return ""
    has_run = job.parked_reason is None and job.dead_reason != "arguments_do_not_fit"
    was_refused = not has_run or (job.failure and job.failure.type == "builtins.TypeError")
    if not was_refused and _bind_error(runtime, signature, before):
        return ""
    return _bind_error(runtime, signature, after)


def _bind_error(runtime: Runtime, signature: inspect.Signature, envelope: Envelope) -> str:
    try:
        args, kwargs = _with_placeholders(envelope, runtime.exact_arguments_of(envelope))
    except MessageError:
        return ""
    try:
        signature.bind(*args, **kwargs)
    except TypeError as error:
        return f"{error}. It takes ({', '.join(signature.parameters)})"
    return ""


def _with_placeholders(envelope: Envelope, arguments: Arguments) -> Arguments:
    inputs = {each.into: None for each in envelope.after if each.into is not None}
    return with_inputs(*arguments, inputs)
