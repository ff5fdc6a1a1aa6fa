"""Compute a job's limits and keys from its task, queue and arguments."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from taskmq.call import NO_OPTIONS, Call
from taskmq.config import QueueConfig
from taskmq.errors import ConfigError
from taskmq.model.limits import Fair, Limit, rate_of, render

__all__ = ["dedup_of", "key_of", "limits_of_call"]

NO_LIMITS: tuple[tuple[Limit, ...], Fair | None] = ((), None)


def limits_of_call(
    call: Call[Any], queue: str, declared: QueueConfig | None
) -> tuple[tuple[Limit, ...], Fair | None]:
    """The limits and the fairness key of a job.

    Raises `ConfigError` where a template does not fit the arguments.
    """
    if call.task.flow is None and declared is None and call.with_ is NO_OPTIONS:
        return NO_LIMITS
    limits = [*_own_limits(call)]
    if declared is not None and declared.rate_limit is not None and declared.rate_scope == "fleet":
        limits.append(rate_of(declared.rate_limit).limit(f"queue:{queue}"))
    key = _key("fair_key", call)
    if key is None:
        return tuple(limits), None
    weights = {} if declared is None else declared.fair_weights
    return tuple(limits), Fair(key, weights.get(key, 1.0))


def _own_limits(call: Call[Any]) -> Iterator[Limit]:
    """The task's limits. Concurrency comes first, because checking it does not consume rate."""
    task, rules, options = call.task, call.task.flow, call.with_
    concurrency = rules.concurrency if rules else None
    if concurrency is not None or options.concurrency_key is not None:
        key = _key("concurrency_key", call) or f"task:{task.name}"
        yield Limit("concurrency", key, concurrency or 1)
    if rules is not None and rules.rate is not None:
        yield rules.rate.limit(_key("rate_key", call) or f"task:{task.name}")
    elif options.rate_key is not None:
        raise ConfigError(
            f"rate_key={options.rate_key!r}: task {task.name!r} has no fleet-wide rate_limit"
        )


def _key(option: str, call: Call[Any]) -> str | None:
    """The call's own key, or the task's template rendered with the arguments."""
    rules = call.task.flow
    return key_of(option, call, getattr(rules, option) if rules is not None else None)


def dedup_of(call: Call[Any]) -> str | None:
    """The call's own dedup key, or the task's template rendered with the arguments. Raises
    `ConfigError`."""
    return key_of("dedup", call, call.task.policy.dedup)


def key_of(option: str, call: Call[Any], template: str | None) -> str | None:
    """The call's own key, or ``template`` rendered with the arguments. Raises `ConfigError`."""
    given: str | None = getattr(call.with_, option)
    if given is not None or template is None:
        return given
    return render(f"{call.task.name}: {option}", template, _arguments(call))


class _PendingResult:
    """A placeholder for a dependency's result, which is unknown at submission."""

    def __format__(self, spec: str) -> str:
        raise ValueError("the result of another job is not known yet")


def _arguments(call: Call[Any]) -> Mapping[str, object]:
    """The arguments of a call by name, defaults included."""
    args, kwargs = list(call.args), dict(call.kwargs)
    places = {dependency.into for dependency in call.after if dependency.into is not None}
    for place in sorted(place for place in places if isinstance(place, int)):
        args.insert(place, _PendingResult())
    kwargs |= {place: _PendingResult() for place in places if isinstance(place, str)}
    try:
        bound = call.task.call_signature.bind_partial(*args, **kwargs)
    except TypeError as error:
        raise ConfigError(f"{call.task.name}{call.task.call_signature}: {error}") from None
    bound.apply_defaults()
    return {**bound.kwargs, **bound.arguments}
