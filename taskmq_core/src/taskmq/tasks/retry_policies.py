"""Give tasks the retry policies that they name."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from taskmq.base.validation import nearest
from taskmq.errors import ConfigError
from taskmq.jobs.retry import DEFAULT_RETRY, NamedRetry, Retry

if TYPE_CHECKING:
    from .task import Task

__all__ = ["resolve_retry"]


def resolve_retry(task: Task[..., Any], policies: Mapping[str, Retry], *, must_exist: bool) -> None:
    """Put the named policy into ``task.policy``. Called again when the settings change. With
    ``must_exist``, raises `ConfigError` for an unknown name."""
    current = task.policy.retry
    if isinstance(current, NamedRetry):
        task._taskmq_change(retry_name=current.name)
    elif current is DEFAULT_RETRY:
        task._taskmq_change(retry_name="default")
    if (name := task._taskmq_spec.retry_name) is None:
        return
    known = {"default": DEFAULT_RETRY, **policies}
    if must_exist and name not in known:
        raise ConfigError(
            f"task {task.name!r}: retry must be a Retry or a name in Config.retry_policies "
            f"({', '.join(known)}), got {name!r}{nearest(name, known)}"
        )
    if (found := known.get(name) or NamedRetry(name=name)) is not current:
        task.policy = replace(task.policy, retry=found)
        if not callable(task.retry):  # A converted app may have made it Celery's method.
            vars(task)["retry"] = found
