"""Celery's settings as the engine's configuration."""

from __future__ import annotations

import datetime
import os
from typing import Any

import taskmq
from taskmq import ConfigError
from taskmq.base.celery.urls import with_settings
from taskmq.base.environment import variable_value
from taskmq_celery.wire.mode import applies_settings, broker_of, first_url

from .broker_urls import UnsupportedBroker, broker_url

__all__ = [
    "SettingsError",
    "UnsupportedBroker",
    "broker_url",
    "failure_ttl",
    "is_native",
    "is_wanted",
    "native_config",
    "refuse_encryption",
    "restarts_after_steps",
    "result_ttl",
    "slots",
]

FOREVER = 10 * 365 * 86_400.0
"""``result_expires`` of 0 or None: results are kept."""

NATIVE_BACKENDS = ("memory", "postgres", "postgresql", "sqlite")
"""Engine URL schemes that are not also schemes of a Celery result backend."""


SettingsError = ConfigError
"""The base class of all errors about a setting."""


def is_wanted(backend: Any) -> bool:
    """Whether a result backend is configured. If so, the engine keeps results too."""
    return bool(backend) and backend not in ("disabled", "disabled://")


def is_native(backend: str) -> bool:
    """Whether ``result_backend`` names only the engine's own records."""
    return backend.partition("://")[0].rstrip(":/") in NATIVE_BACKENDS


def result_ttl(expires: Any, name: str = "result_expires") -> float:
    """``result_expires`` in seconds. Raises `ConfigError`."""
    if isinstance(expires, datetime.timedelta):
        expires = expires.total_seconds()
    if not expires:
        return FOREVER
    try:
        return float(expires)
    except (TypeError, ValueError):
        raise ConfigError(f"{name} must be seconds or a timedelta, got {expires!r}") from None


def failure_ttl(conf: Any) -> float:
    """Seconds for which Redis keeps a task that failed by its own exception."""
    for name in ("taskmq_dead_letter_expires", "result_failure_expires"):
        if conf.get(name) is not None:
            return result_ttl(conf.get(name), name)
    return result_ttl(conf.result_expires)


def slots(setting: Any) -> int:
    """The worker's concurrency; one slot per CPU by default. Raises `ConfigError`."""
    if not setting or setting == "auto":
        return os.cpu_count() or 1
    try:
        return int(setting)
    except (TypeError, ValueError):
        raise ConfigError(
            f"worker_concurrency must be a whole number or 'auto', got {setting!r}"
        ) from None


def refuse_encryption(conf: Any) -> None:
    """Raises `ConfigError` if keys are set, since the app's messages would not be encrypted."""
    if variable_value(os.environ, "TASKMQ_ENCRYPTION_KEYS") or conf.get("taskmq_encryption_keys"):
        raise ConfigError(
            "a Celery app cannot use TASKMQ_ENCRYPTION_KEYS or taskmq_encryption_keys, because its "
            "messages keep Celery's format: remove the setting, and use an encrypting serializer "
            "or a native app"
        )


def native_config(conf: Any) -> taskmq.Config:
    """The engine's configuration for an app's settings. Raises `ConfigError`."""
    refuse_encryption(conf)
    return taskmq.Config(
        transport=_transport_url(conf),
        outbox=variable_value(os.environ, "TASKMQ_OUTBOX"),
        default_queue=conf.task_default_queue,
        concurrency=slots(conf.worker_concurrency),
        store_results=is_wanted(conf.result_backend),
        result_ttl=result_ttl(conf.result_expires),
        max_message_bytes=MAX_MESSAGE_BYTES,
        max_result_bytes=MAX_RESULT_BYTES,
        **_job_settings(conf),
        restart_after_steps=restarts_after_steps(conf),
        timezone=_zone_name(conf.timezone),
    )


def _zone_name(setting: object) -> str:
    """The zone for displayed times; UTC if it has no name in the time zone database."""
    name = str(setting or "UTC")  # zoneinfo's and pytz's zones print as their names
    try:
        return taskmq.Config(timezone=name).timezone
    except ConfigError:
        return "UTC"


def _job_settings(conf: Any) -> dict[str, Any]:
    """The ``taskmq_job_…`` settings. Their environment variables come first."""
    variables = {}
    for name in ("taskmq_job_logs", "taskmq_job_log_bytes", "taskmq_async_connections"):
        value = variable_value(os.environ, name.upper()) or conf.get(name)
        if value is not None:
            variables[name.upper()] = str(value)
    if not variables:
        return {}
    parsed = taskmq.Config.from_env(variables)
    return {
        "job_logs": parsed.job_logs,
        "job_log_bytes": parsed.job_log_bytes,
        "async_connections": parsed.async_connections,
    }


def restarts_after_steps(conf: Any) -> bool:
    """``taskmq_restart_after_steps``, which the environment overrides. Raises `ConfigError`."""
    name = "TASKMQ_RESTART_AFTER_STEPS"
    value = variable_value(os.environ, name) or conf.get(name.lower())
    return value is not None and taskmq.Config.from_env({name: str(value)}).restart_after_steps


def _transport_url(conf: Any) -> str:
    """The store's URL. For Celery's brokers it is only a label."""
    if not broker_of(conf).has_celery_queues:
        url = broker_url(conf.broker_write_url, conf.broker_transport_options)
        if applies_settings(conf.broker_write_url):
            url = with_settings(url, conf.broker_transport_options, conf.broker_use_ssl)
        if url.startswith(("redis", "unix")) and "failure_ttl=" not in url:
            url += f"{'&' if '?' in url else '?'}failure_ttl={failure_ttl(conf):f}"
        return url
    url = first_url(conf.broker_write_url)
    return url if "://" in url else f"{conf.broker_transport or 'amqp'}://{url}"


MAX_MESSAGE_BYTES = 64 * 1024 * 1024
"""Celery has no limit of its own, so programs may rely on sending large arguments."""
MAX_RESULT_BYTES = 500 * 1024 * 1024
"""Just under what Redis accepts as one value."""
