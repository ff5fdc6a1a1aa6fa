"""Check an operator's edit of a job as a worker would, before anything is stored."""

from __future__ import annotations

import inspect
from collections.abc import Sequence
from typing import Any, Protocol

from taskmq.codec.argument_conversion import ArgumentConverter
from taskmq.errors import ConfigError, DecodeError, MessageError
from taskmq.jobs.dependency_inputs import with_inputs
from taskmq.jobs.envelope import Envelope
from taskmq.records import JobRecord

from .masking.declared_parameters import StoreOwner, parameters_for_display

__all__ = ["check_arguments"]

Arguments = tuple[Sequence[Any], dict[str, Any]]


class _Runtime(StoreOwner, Protocol):
    def exact_arguments_of(self, envelope: Envelope) -> Arguments: ...
    def masked(self, text: str, envelope: Envelope, *, field: str) -> str: ...


class _Spec(Protocol):
    @property
    def converter(self) -> ArgumentConverter | None: ...
    @property
    def plain_converter(self) -> ArgumentConverter | None: ...
    def from_exact_json(self, args: Sequence[Any], kwargs: dict[str, Any]) -> Arguments: ...
    def check(self, args: Sequence[Any], kwargs: dict[str, Any]) -> None: ...


def check_arguments(
    runtime: _Runtime, spec: _Spec | None, job: JobRecord, before: Envelope, after: Envelope
) -> None:
    """Raises `ConfigError` if the edited arguments do not fit. ``spec`` is a native task's."""
    if spec is None:
        problem = _problem_by_signature(runtime, job, before, after)
    else:
        problem = _problem(runtime, spec, after)
    if problem:
        text = runtime.masked(problem, after, field="error")
        raise ConfigError(f"nothing was changed: the arguments do not fit {after.task}: {text}")


def _problem(runtime: _Runtime, spec: _Spec, after: Envelope) -> str:
    args, kwargs = spec.from_exact_json(*runtime.exact_arguments_of(after))
    try:
        spec.check(*_with_placeholders(after, (args, kwargs)))
        if all(each.into is None for each in after.after):  # the types of inputs are unknown
            for converter in filter(None, (spec.converter, spec.plain_converter)):
                args, kwargs = converter(args, kwargs)
    except (TypeError, DecodeError) as error:
        return str(error)
    return ""


def _problem_by_signature(
    runtime: _Runtime, job: JobRecord, before: Envelope, after: Envelope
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


def _bind_error(runtime: _Runtime, signature: inspect.Signature, envelope: Envelope) -> str:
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
