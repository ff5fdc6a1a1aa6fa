"""Find the settings that have no effect here, and refuse those that cannot be ignored safely."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskmq import ConfigError
from taskmq.base.celery.settings import SETTINGS
from taskmq.base.celery.urls import TRANSPORT_OPTIONS
from taskmq_celery.wire.mode import applies_settings, broker_of, first_url

__all__ = ["NOT_USED", "PREFORK_ONLY", "check_settings", "unused_settings"]

_POOL = "the engine's pools work differently"
_CHILD = "applies to the `prefork` pool only"
_PREFETCH = "prefetch adapts to task duration; long tasks are not prefetched"
_AZURE = "the Azure client library has its own retry policy"

NOT_USED: Mapping[str, str] = {
    "azureblockblob_retry_increment_base": _AZURE,
    "azureblockblob_retry_initial_backoff_sec": _AZURE,
    "azureblockblob_retry_max_attempts": _AZURE,
    "cassandra_bundle_path": "use `cassandra_secure_bundle_path`",
    "worker_enable_prefetch_count_reduction": _PREFETCH,
    "worker_lost_wait": _POOL,
    "worker_max_memory_per_child": _CHILD,
    "worker_max_tasks_per_child": _CHILD,
    "worker_pool_putlocks": _POOL,
    "worker_pool_start_method": _CHILD,
    "worker_proc_alive_timeout": _CHILD,
}
"""Settings without effect on any broker, each with the reason."""
PREFORK_ONLY = frozenset(name for name, reason in NOT_USED.items() if reason == _CHILD)

_RABBITMQ = (
    "broker_heartbeat",
    "broker_heartbeat_checkrate",
    "broker_login_method",
    "broker_native_delayed_delivery_queue_type",
    "task_create_missing_queue_type",
    "task_default_queue_type",
    "task_queue_max_priority",
    "worker_detect_quorum_queues",
)
NOT_USED_ON_REDIS: Mapping[str, str] = {
    **NOT_USED,
    **dict.fromkeys(_RABBITMQ, "applies to RabbitMQ only"),
    "task_acks_on_failure": "a failed task is kept as a dead letter",
    "broker_channel_error_retry": "a running worker always reconnects",
}
_MESSAGING = (
    "broker_connection_max_retries",
    "broker_connection_retry",
    "broker_connection_timeout",
    "broker_connection_retry_on_startup",
    "broker_failover_strategy",
    "broker_pool_limit",
    "broker_pool_acquire_timeout",
    "broker_transport_options",
    "broker_use_ssl",
    "result_chord_retry_interval",
    "result_exchange",
    "result_exchange_type",
    "result_persistent",
    "task_compression",
    "task_default_delivery_mode",
)
NOT_USED_ON_STORES: Mapping[str, str] = {
    **NOT_USED_ON_REDIS,
    "worker_eta_task_limit": "delayed tasks wait in the store, not in the worker",
    **dict.fromkeys(_MESSAGING, "applies to message brokers, and the broker URL names a store"),
}
_LUA_INTAKE = "applies only to Celery's queues on a Redis that runs Lua"
REDIS_RETENTION: Mapping[str, str] = {
    "taskmq_dead_letter_bytes": _LUA_INTAKE,
    "taskmq_dead_letter_expires": "applies to Redis only; use `taskmq dlq purge`",
    "taskmq_recent_successes": _LUA_INTAKE,
}

STORE_OPTIONS = frozenset({"lease", "master_name", "sentinel_kwargs", "state"})
"""The keys of ``broker_transport_options`` that the engine's stores read."""
TLS_IN_URL = ("rediss:", "rediss+", "sslmode=require", "sslmode=verify")


def unused_settings(conf: Any) -> dict[str, str]:
    """The settings that were changed from their defaults and have no effect, with the reason."""
    broker, unused = broker_of(conf), NOT_USED
    if not broker.has_kombu_consumer:
        unused = NOT_USED_ON_REDIS if broker.has_celery_queues else NOT_USED_ON_STORES
    if not broker.has_lua_intake:
        unused = {**unused, **REDIS_RETENTION}
    return {
        name: reason
        for name, reason in unused.items()
        if conf.value_set_for(name) and _is_changed(name, conf[name]) and not _applies(name, conf)
    }


def _applies(name: str, conf: Any) -> bool:
    """Whether a Redis store applies a setting that other stores do not."""
    if name == "taskmq_dead_letter_expires":
        return first_url(conf.broker_write_url).startswith(("redis", "sentinel", "unix"))
    if not applies_settings(conf.broker_write_url):
        return False
    if name == "broker_transport_options":
        return bool(conf[name].keys() <= STORE_OPTIONS | TRANSPORT_OPTIONS.keys())
    return name == "broker_use_ssl"


def _refused_settings(conf: Any) -> dict[str, str]:
    """Settings about encryption, credentials or isolation that this broker URL cannot honour,
    each with what to do. kombu applies all of them to Celery's own brokers."""
    url = first_url(conf.broker_write_url)
    if broker_of(conf).has_celery_queues or url.startswith(("memory", "sqlite")):
        return {}
    refused = {
        name: "put it in broker_url"
        for name in ("broker_user", "broker_password", "broker_port", "broker_vhost")
        if conf[name] and str(conf[name]) not in url
    }
    is_cluster = applies_settings(url)
    if conf.broker_use_ssl and not is_cluster and not any(word in url for word in TLS_IN_URL):
        refused["broker_use_ssl"] = "turn on TLS in broker_url (rediss://, or ?sslmode=verify-full)"
    is_isolated = is_cluster or "namespace=" in url or "schema=" in url
    if (conf.broker_transport_options or {}).get("global_keyprefix") and not is_isolated:
        refused["global_keyprefix"] = "add ?namespace= (Redis) or ?schema= (PostgreSQL) to the URL"
    if conf.broker_read_url not in (None, conf.broker_write_url):
        refused["broker_read_url"] = "a store is read and written through one URL; set broker_url"
    return refused


def check_settings(conf: Any) -> None:
    """Raises `ConfigError` that names every refused setting."""
    refused = _refused_settings(conf)
    if refused:
        problems = (
            f"{name} cannot be applied to this broker: {fix}" for name, fix in refused.items()
        )
        raise ConfigError("; ".join(problems))


def _is_changed(name: str, value: Any) -> bool:
    if name == "broker_transport_options":
        return bool(value and value.keys() - STORE_OPTIONS)
    return bool(value != (SETTINGS[name].default if name in SETTINGS else None))
