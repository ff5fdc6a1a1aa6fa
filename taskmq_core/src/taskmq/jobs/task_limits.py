"""Derive a task's rate, concurrency and fairness rules from its policy."""

from __future__ import annotations

import inspect
from collections.abc import Collection
from dataclasses import dataclass

from taskmq.base.validation import nearest
from taskmq.errors import ConfigError

from .limits import MERGING_KEYS, Rate, rate_of, template_names
from .policy import TaskPolicy

__all__ = ["TEMPLATES", "Rules", "depends_on_arguments", "rules_of"]

TEMPLATES = ("rate_key", "concurrency_key", "fair_key", "unique", "dedup")


@dataclass(frozen=True, slots=True)
class Rules:
    """A task's rate, concurrency and fairness rules."""

    rate: Rate | None
    rate_key: str | None
    concurrency: int | None
    concurrency_key: str | None
    fair_key: str | None


def rules_of(name: str, policy: TaskPolicy, signature: inspect.Signature) -> Rules | None:
    """The rules of a task, if any. Raises `ConfigError` if a template names an unknown
    parameter."""
    _check_templates(name, policy, signature)
    limited = policy.concurrency_key is not None or policy.concurrency_limit is not None
    rate = policy.rate_limit if policy.rate_scope == "fleet" else None
    if rate is None and not limited and policy.fair_key is None:
        return None
    return Rules(
        None if rate is None else rate_of(rate),
        policy.rate_key,
        (policy.concurrency_limit or 1) if limited else None,
        policy.concurrency_key,
        policy.fair_key,
    )


def _check_templates(name: str, policy: TaskPolicy, signature: inspect.Signature) -> None:
    if not any(getattr(policy, option) for option in TEMPLATES):
        return
    known = signature.parameters
    for option in TEMPLATES:
        _check_constant_key(name, option, getattr(policy, option), known)
    if not any(parameter.kind is parameter.VAR_KEYWORD for parameter in known.values()):
        for option in TEMPLATES:
            for argument in template_names(getattr(policy, option) or ""):
                if argument not in known:
                    raise ConfigError(
                        f"task {name!r}: {option} names {argument!r}, which is not a parameter of "
                        f"the task{nearest(argument, known)}"
                    )


def _check_constant_key(
    task: str, option: str, template: str | None, parameters: Collection[str]
) -> None:
    """A limit may well have one key for all calls, but ``unique`` and ``dedup`` then drop calls
    with other arguments."""
    if template is None or not parameters or "{" in template:
        return
    if option in MERGING_KEYS or template in parameters:
        example = template if template in parameters else next(iter(parameters))
        raise ConfigError(
            f"task {task!r}: {option}={template!r} has no braces, so calls with different "
            f"arguments would share one key. For a key by argument, write "
            f"{option}='{{{example}}}'. For one key, double the braces: {option}='{{{{all}}}}'"
        )


def depends_on_arguments(policy: TaskPolicy) -> bool:
    """Whether the limits or keys of a task's jobs depend on their arguments."""
    return (
        policy.rate_key is not None
        or policy.concurrency_key is not None
        or policy.fair_key is not None
        or policy.unique is not None
        or policy.dedup is not None
    )
