"""Translate the options of Celery's ``apply_async`` to those of a native job."""

from __future__ import annotations

import datetime
import re
from collections.abc import Mapping
from typing import Any

from taskmq.errors import ConfigError

from .broker import reverses_priorities
from .routes import declared_queues
from .schedules import MAX_PRIORITY
from .settings import CelerySettings

__all__ = ["aware", "native_options", "refuse_unsupported"]

RENAMED = {"countdown": "eta", "soft_time_limit": "timeout", "time_limit": "hard_timeout"}
"""Celery ignores 0 for these."""
WORKFLOWS = "use chain, group or chord from taskmq.workflow"
ONE_STORE = "a job goes to the store of its app; remove the option, or use another app"
MASKING = "remove it; taskmq masks secret arguments by their names"
UNSUPPORTED = {
    "argsrepr": MASKING,
    "chain": WORKFLOWS,
    "chord": WORKFLOWS,
    "connection": ONE_STORE,
    "group_id": WORKFLOWS,
    "kwargsrepr": MASKING,
    "link": "use chain from taskmq.workflow",
    "link_error": "give the task an on_failure hook",
    "producer": ONE_STORE,
    "publisher": ONE_STORE,
    "retries": "a new job starts with its first attempt; pass the count as an argument",
    "route_name": "pass queue=",
    "router": "pass queue=, or add the router to task_routes",
}
"""Any other unknown option is a property of Celery's message, which does not affect the task."""


def refuse_unsupported(subject: str, options: Mapping[str, Any]) -> None:
    """Raises `ConfigError` for an option that has no counterpart."""
    for name, value in options.items():
        if value and name in UNSUPPORTED:
            raise ConfigError(f"{subject}: {name}= is not supported: {UNSUPPORTED[name]}")


def native_options(conf: CelerySettings, task: str, options: Mapping[str, Any]) -> dict[str, Any]:
    """The options for `Call.options`. Raises `ConfigError`."""
    refuse_unsupported(task, options)
    given = {name: value for name, value in options.items() if value is not None}
    if given.get("serializer", "json") != "json":
        raise ConfigError(
            f"{task}: serializer={given['serializer']!r} is not supported: remove it, and use "
            "app.register_codec for types that JSON lacks"
        )
    native: dict[str, Any] = {
        name: aware(given[name]) for name in ("eta", "expires") if name in given
    }
    native |= {new: given[old] for old, new in RENAMED.items() if given.get(old)}
    if "expiration" in given and not reverses_priorities(conf):  # Redis ignores this property.
        native.setdefault("expires", given["expiration"])
    if "headers" in given:
        native["headers"] = given["headers"]
    if "ignore_result" in given:
        native["store_result"] = not given["ignore_result"]
    if "priority" in given:
        if not str(given["priority"]).removeprefix("-").isdecimal():
            raise ConfigError(f"{task}: priority must be an integer, got {given['priority']!r}")
        rank = max(0, min(int(given["priority"]), MAX_PRIORITY))
        native["priority"] = -rank if reverses_priorities(conf) else rank
    if queue := _queue(conf, task, given):
        native["queue"] = queue
    return native


def aware(when: Any) -> Any:
    """Celery takes ISO text too, and reads a naive time as UTC whatever the app's zone is."""
    if isinstance(when, str):
        when = datetime.datetime.fromisoformat(when.replace("Z", "+00:00"))
    if isinstance(when, datetime.datetime) and when.utcoffset() is None:
        return when.replace(tzinfo=datetime.timezone.utc)
    return when


def _queue(conf: CelerySettings, task: str, given: Mapping[str, Any]) -> str | None:
    """With direct exchanges, Celery follows a routing key only if an exchange is given too."""
    queue, exchange, key = given.get("queue"), given.get("exchange"), given.get("routing_key")
    name: str | None = queue if queue is None or isinstance(queue, str) else queue.name
    if not key and (name or not exchange):
        return name
    if not exchange and _exchange_types(conf) == {"direct"}:
        return name
    default = conf.task_default_queue or "celery"
    bindings = declared_queues(conf) or {default: conf.given("task_default_routing_key") or default}
    if name:
        bindings.setdefault(name, name)
    bound = [each for each, pattern in bindings.items() if key and _matches(pattern, key)]
    if len(bound) != 1:
        raise ConfigError(
            f"{task}: exchange={exchange!r} and routing_key={key!r} do not lead to exactly one "
            "queue of task_queues, and taskmq has no exchanges: pass only queue="
        )
    return bound[0]


def _exchange_types(conf: CelerySettings) -> set[str]:
    queues = conf.task_queues or ()
    if isinstance(queues, Mapping):
        types = [(each or {}).get("exchange_type") for each in queues.values()]
    else:
        named = [each.exchange for each in queues if not isinstance(each, str)]
        types = [each.type for each in named if each is not None]
    return {each or "direct" for each in (*types, conf.given("task_default_exchange_type"))}


def _matches(pattern: str, key: str) -> bool:
    """In a binding, ``*`` stands for one word and ``#`` for any number of words."""
    wildcards = {"*": r"\.[^.]+", "#": r"(\.[^.]+)*"}
    words = (wildcards.get(word) or re.escape(f".{word}") for word in pattern.split("."))
    return re.fullmatch("".join(words), f".{key}") is not None
