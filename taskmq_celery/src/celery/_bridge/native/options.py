"""Translate options between native jobs and Celery's calls."""

from __future__ import annotations

import dataclasses
import datetime
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from taskmq import ConfigError
from taskmq.call import Call, Options
from taskmq.jobs.policy import TaskPolicy
from taskmq.jobs.task_options import TASK_OPTIONS
from taskmq_celery.wire.mode import broker_of

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["call_options", "native_options", "needs_store", "policy_needs_store", "task_options"]

RENAMED = {
    "queue": "queue",
    "headers": "headers",
    "timeout": "soft_time_limit",
    "hard_timeout": "time_limit",
    "id": "task_id",
}
IN_MESSAGES = frozenset({*RENAMED, "eta", "expires", "priority", "store_result", "trace"})
"""The options of a job that a Celery message can carry."""
_store_policy = attrgetter(*(name for name, each in TASK_OPTIONS.items() if each.needs_store))
"""Reads the parts of a task's policy that only a native job can carry."""
NO_STORE_POLICY = _store_policy(TaskPolicy())


def task_options(app: Celery, policy: TaskPolicy) -> dict[str, Any]:
    """The ``@app.task`` options for a policy. Unset ones follow the app's settings."""
    options: dict[str, Any] = {
        "queue": policy.queue,
        "priority": _priority(app, policy.priority) if policy.priority else None,
        "soft_time_limit": policy.timeout,
        "time_limit": policy.hard_timeout,
        "expires": policy.expires,
        "throws": policy.throws or None,
        "compression": policy.compression,
        "acks_late": False if policy.ack == "on_receipt" else None,
        "reject_on_worker_lost": policy.redeliver_on_crash,
        "ignore_result": None if policy.store_result is None else not policy.store_result,
        "rate_limit": policy.rate_limit if policy.rate_scope == "worker" else None,
    }
    options = {name: value for name, value in options.items() if value is not None}
    if policy.retry is not None:
        attempts = policy.retry.max_attempts
        options["max_retries"] = None if attempts is None else attempts - 1
        options["default_retry_delay"] = policy.retry.base
    if policy.ack == "on_completion":
        options["max_retries"] = 0
    return options


def policy_needs_store(policy: TaskPolicy) -> bool:
    """Whether a task's jobs must be native ones, because a message cannot carry its policy."""
    has_fleet_rate = policy.rate_limit is not None and policy.rate_scope == "fleet"
    return has_fleet_rate or _store_policy(policy) != NO_STORE_POLICY


def needs_store(call: Call[Any]) -> bool:
    """Whether a call uses something that only a native job can carry."""
    if call.after or call.workflow or call.feeds or policy_needs_store(call.task.policy):
        return True
    return bool(call.with_.trace) or not _given(call.with_).keys() <= IN_MESSAGES


def call_options(app: Celery, options: Options) -> dict[str, Any]:
    """Options of ``apply_async`` for a call that `needs_store` is false for."""
    given = _given(options)
    found = {RENAMED[name]: value for name, value in given.items() if name in RENAMED}
    if "eta" in given:
        is_instant = isinstance(given["eta"], datetime.datetime)
        found["eta" if is_instant else "countdown"] = _seconds(given["eta"])
    if "expires" in given:
        found["expires"] = _seconds(given["expires"])
    if "priority" in given:
        found["priority"] = _priority(app, given["priority"])
    if "store_result" in given:
        found["ignore_result"] = not given["store_result"]
    return found


def native_options(app: Celery, task: str, options: dict[str, Any]) -> dict[str, Any]:
    """The reverse of `call_options`. Raises `ConfigError` for an option that would be lost."""
    names = {celery: native for native, celery in RENAMED.items()}
    names |= {"countdown": "eta", "eta": "eta", "expires": "expires", "taskmq_key": "key"}
    found = {}
    for name, value in options.items():
        if value is None or name in ("producer", "add_to_parent", "reply_to", "retry"):
            continue
        if name == "priority":
            found[name] = -value if broker_of(app.conf).reverses_priorities else value
        elif name == "ignore_result":
            found["store_result"] = not value
        elif name in names:
            found[names[name]] = value
        else:
            raise ConfigError(
                f"{task}: apply_async({name}=...) cannot be combined with the task's native "
                "limits or keys. Use submit(), or a taskmq.workflow.Workflow in place of a canvas"
            )
    return found


def _given(options: Options) -> dict[str, Any]:
    values = {field.name: getattr(options, field.name) for field in dataclasses.fields(options)}
    return {name: value for name, value in values.items() if value is not None}


def _seconds(when: Any) -> Any:
    return when.total_seconds() if isinstance(when, datetime.timedelta) else when


def _priority(app: Celery, priority: int) -> int:
    """Convert a native priority, where higher runs first. In Celery's queues on Redis, 0 runs
    first."""
    broker = broker_of(app.conf)
    if not broker.has_celery_queues:
        return priority
    return max(0, -priority if broker.reverses_priorities else priority)
