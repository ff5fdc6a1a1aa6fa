"""Insert the results of a job's dependencies into its arguments."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from taskmq.codec import ENCRYPTED, Payload
from taskmq.errors import DecryptionError, UnstorableResult
from taskmq.records import LostJob
from taskmq.states import JobState

from .deliveries import Delivery
from .envelope import Envelope
from .failures import describe

__all__ = ["UNSTORABLE_INPUT", "inject", "require_decrypted", "with_inputs"]

UNSTORABLE_INPUT = "unstorable_input"


def require_decrypted(delivery: Delivery) -> None:
    """Raises `DecryptionError` if the result or the error of a dependency is still encrypted."""
    for payload in (delivery.inputs or {}).values():
        if payload.codec == ENCRYPTED:
            raise DecryptionError
    for loss in (delivery.losses or {}).values():
        if loss.failure is not None and loss.failure.is_encrypted:
            raise DecryptionError


def inject(
    delivery: Delivery,
    envelope: Envelope,
    decode: Callable[[Payload], Any],
    args: Sequence[Any],
    kwargs: dict[str, Any],
) -> tuple[list[Any], dict[str, Any]]:
    """Insert each result where the envelope says, or a `LostJob` if the dependency did not succeed.

    A job with ``run_if="failed"`` collects only the failures. Results of jobs added by
    `TaskContext.extend` are appended to the first collected list, in id order. For a result that
    was not stored, a job that runs after failures gets a `LostJob`, and others `UnstorableResult`.
    """
    values: dict[int | str, Any] = {}
    gathered: dict[int | str, list[Any]] = {}
    losses, value_of = delivery.losses or {}, partial(_value, delivery, envelope, decode)
    for dependency in envelope.after:
        if dependency.into is None:
            continue
        if not dependency.collect:
            values[dependency.into] = value_of(dependency.job)
            continue
        values[dependency.into] = items = gathered.setdefault(dependency.into, [])
        if envelope.run_if != "failed" or dependency.job in losses:
            items.append(value_of(dependency.job))
    if gathered:
        known = {dependency.job for dependency in envelope.after}
        more = {*losses, *(delivery.inputs or () if envelope.run_if != "failed" else ())} - known
        first = next(iter(gathered.values()))
        first += map(value_of, sorted(more))
    return with_inputs(args, kwargs, values)


def with_inputs(
    args: Sequence[Any], kwargs: dict[str, Any], values: dict[int | str, Any]
) -> tuple[list[Any], dict[str, Any]]:
    """The arguments, with ``values`` inserted by position or by name."""
    positional = list(args)
    for position in sorted(place for place in values if isinstance(place, int)):
        positional.insert(position, values[position])
    return positional, {**kwargs, **{k: v for k, v in values.items() if isinstance(k, str)}}


def _value(
    delivery: Delivery, envelope: Envelope, decode: Callable[[Payload], Any], job_id: str
) -> Any:
    payload = (delivery.inputs or {}).get(job_id)
    if payload is not None:
        try:
            return decode(payload)
        except UnstorableResult as error:
            if envelope.run_if == "succeeded":
                raise
            state, failure = JobState.SUCCEEDED.value, describe(error)
            return LostJob(job_id=job_id, state=state, reason=UNSTORABLE_INPUT, failure=failure)
    loss = (delivery.losses or {}).get(job_id)
    if loss is None:
        return None
    return LostJob(job_id=job_id, state=loss.state, reason=loss.reason, failure=loss.failure)
