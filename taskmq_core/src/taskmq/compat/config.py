"""Translate Celery's settings into a `Config`, and report those that have no effect."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Iterator
from datetime import timedelta
from importlib.util import find_spec
from typing import Any

from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.environment import variable_value
from taskmq.base.validation import nearest
from taskmq.config import Config
from taskmq.errors import ConfigError

from .broker import NO_BROKER, store_url
from .setting_names import HONOURED, NEW_NAMES, NOT_APPLIED, REDBEAT, REFUSED, is_harmless
from .settings import CelerySettings

__all__ = [
    "config_of",
    "is_celery_installed",
    "limits_of_workers",
    "warnings_about",
]

FOREVER = min(3650 * 86_400.0, threading.TIMEOUT_MAX / 2)
UNREAD_RESULT_TTL = 60.0
"""Without a result backend, Celery keeps nothing of a finished task."""
PARK_TTL = 1.0
"""Celery fails a task at once if the worker does not know it, or its arguments do not fit."""
MAX_BYTES = 500 * 1024 * 1024
"""Just under what Redis accepts as one value. Celery has no limit of its own."""
POOLS = {"prefork": "processes", "processes": "processes", "solo": "solo", "threads": "threads"}
NATIVE = {
    variable: field
    for variable, field in Config.environment_variables().items()
    if field not in ("result", "transport")
}
"""The variables that set a field directly. So does the setting of that name in lower case."""
SETTING_PREFIXES = ("beat_", "broker_", "result_", "task_", "taskmq_", "worker_", "CELERY")


def config_of(conf: CelerySettings) -> Config:
    """The config with Celery's behaviour. Raises `ConfigError`, which names every setting that
    cannot be honoured."""
    if refused := list(_refused(conf)):
        raise ConfigError(f"a native app cannot honour these settings: {'; '.join(refused)}")
    is_eager, url = bool(conf.task_always_eager), store_url(conf)
    has_backend = conf.result_backend not in (None, "", "disabled", "disabled://")
    result_ttl = _expiry(conf, "result_expires")
    memory = _number(conf, "worker_max_memory_per_child")
    soft_limit, hard_limit = (None, None) if limits_of_workers(conf) else _time_limits(conf)
    fields: dict[str, Any] = {
        "transport": "" if url == NO_BROKER else url,
        "default_queue": conf.task_default_queue or "celery",
        "pool": POOLS[conf.worker_pool or "prefork"],
        "start_method": _start_method(conf),
        "concurrency": int(_number(conf, "worker_concurrency") or os.cpu_count() or 1),
        "max_jobs_per_child": int(_number(conf, "worker_max_tasks_per_child") or 0) or None,
        "max_memory_per_child": memory and int(memory * 1024),
        "task_timeout": soft_limit,
        "task_hard_timeout": hard_limit,
        "unsupported_limits": "warn",
        "retry_hard_timeouts": False,
        "redeliver_on_crash": _redelivers_on_crash(conf),
        "park_ttl": PARK_TTL,
        "times_from_ready": True,
        "wait_for_store": _waits_for_broker(conf),
        "shutdown_timeout": FOREVER,
        "ignore_repeated_sigterm": True,
        "eager": is_eager,
        "eager_nested": is_eager,
        "eager_propagates": bool(conf.task_eager_propagates),
        "store_results": is_eager or (has_backend and not conf.task_ignore_result),
        "result_ttl": result_ttl if has_backend or is_eager else UNREAD_RESULT_TTL,
        "dead_letter_ttl": _expiry(
            conf, "taskmq_dead_letter_expires", "result_failure_expires", "result_expires"
        ),
        "timezone": str(conf.timezone or "UTC"),  # zoneinfo's and pytz's zones print as their names
        "serializer": "typed",
        "id_format": "uuid",
        "max_message_bytes": MAX_BYTES,
        "max_result_bytes": MAX_BYTES,
        "drain_celery": is_celery_installed(),
        "celery_beat_file": str(conf.beat_schedule_filename or "celerybeat-schedule"),
    }
    if conf.given("result_extended"):  # for `AsyncResult.args`
        fields["keep_arguments"] = MAX_BYTES
    return Config(**fields | _native_fields(conf))


def _time_limits(conf: CelerySettings) -> tuple[float | None, float | None]:
    return _number(conf, "task_soft_time_limit"), _number(conf, "task_time_limit")


def limits_of_workers(conf: CelerySettings) -> tuple[float | None, float | None] | None:
    """The soft and the hard time limit, if the settings leave them to workers."""
    return _time_limits(conf) if follows_5_6(conf, Choice.GLOBAL_TIME_LIMITS) else None


def _start_method(conf: CelerySettings) -> object:
    method = conf.given("worker_pool_start_method")
    if method not in (None, "fork", "spawn"):
        raise ConfigError(f"worker_pool_start_method must be 'fork' or 'spawn', not {method!r}")
    return method


def _redelivers_on_crash(conf: CelerySettings) -> bool:
    is_rejected = conf.given("task_acks_late") and conf.task_reject_on_worker_lost
    return bool(is_rejected or conf.task_retry_on_worker_lost)


def _waits_for_broker(conf: CelerySettings) -> bool:
    on_startup = conf.broker_connection_retry_on_startup
    return bool(conf.broker_connection_retry if on_startup is None else on_startup)


def is_celery_installed() -> bool:
    """Whether any ``celery`` package can be imported."""
    return "celery" in sys.modules or find_spec("celery") is not None


def warnings_about(conf: CelerySettings) -> Iterator[str]:
    """A sentence for each setting that a reader would expect to have an effect."""
    known = (*HONOURED, *REFUSED, *NOT_APPLIED, *(each.lower() for each in NATIVE))
    for key, name in conf.written().items():
        if name in NOT_APPLIED and conf.given(name):
            yield f"the setting {key} has no effect: {NOT_APPLIED[name]}"
        elif name in known or is_harmless(name) or _is_old_harmless_name(name):
            continue
        elif key != name or name.startswith(SETTING_PREFIXES):
            hint = nearest(name.lower().removeprefix("celery_"), [*NEW_NAMES.values()])
            yield f"the setting {key} is unknown to taskmq, which ignores it{hint}"
    if (conf.broker_transport_options or {}).get("queue_order_strategy") in ("priority", "sorted"):
        yield "queue_order_strategy has no effect: queues take turns, and priorities order jobs"
    if conf.given("beat_scheduler") in REDBEAT:
        yield "taskmq's scheduler replaces RedBeat: entries that exist only in Redis do not run"


def _is_old_harmless_name(key: str) -> bool:
    names = (key.lower(), *(key.lower().replace("celery_", each, 1) for each in ("", "task_")))
    return key.isupper() and any(map(is_harmless, names))


def _refused(conf: CelerySettings) -> Iterator[str]:
    for name, (accepted, advice) in REFUSED.items():
        if conf.given(name) not in (None, *accepted):
            yield f"{name} ({advice})"
    if (conf.worker_pool or "prefork") not in tuple(POOLS):
        yield 'worker_pool (write "prefork", "threads" or "solo", or choose the pool with -P)'
    if not conf.enable_utc and not conf.timezone:
        yield "enable_utc (schedules used the host's time zone; set timezone to name it)"


def _number(conf: CelerySettings, name: str) -> float | None:
    """A setting as a number, which the environment may have given as text. 0 is ``None``."""
    value = conf.get(name)
    if isinstance(value, timedelta):
        value = value.total_seconds()
    try:
        return None if value in (None, "", "auto") else float(value) or None
    except (TypeError, ValueError):
        raise ConfigError(f"{name} must be a number, got {value!r}") from None


def _expiry(conf: CelerySettings, *names: str) -> float:
    """The seconds of the first of these settings that is set; the last one always counts."""
    name = next((each for each in names if conf.given(each) is not None), names[-1])
    return _number(conf, name) or FOREVER


def _native_fields(conf: CelerySettings) -> dict[str, Any]:
    """The fields that ``taskmq_…`` settings name, and their variables, which come first."""
    fields, texts = {}, {}
    for variable, field in NATIVE.items():
        value = variable_value(os.environ, variable) or conf.given(variable.lower())
        if isinstance(value, str):
            texts[variable] = value
        elif value is not None:
            fields[field] = value
    if texts:
        parsed = Config.from_env(texts, **fields)
        fields |= {NATIVE[variable]: getattr(parsed, NATIVE[variable]) for variable in texts}
    return fields
