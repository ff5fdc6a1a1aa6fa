"""The table of Celery's settings, for Celery apps and converted apps.

Names, defaults and spellings are Celery 5.7's.
"""

from __future__ import annotations

import datetime
from typing import Any, NamedTuple

__all__ = [
    "LOG_FORMAT",
    "NEW_NAMES",
    "OLD_NAMES",
    "SETTINGS",
    "TASK_LOG_FORMAT",
    "WITHOUT_DEFAULT",
    "Setting",
    "regular_old_name",
]


class Setting(NamedTuple):
    """One setting. Its kind determines how a command-line value is parsed."""

    kind: str
    default: Any = None
    irregular_old_name: str | None = None
    is_translated: bool = False
    """Whether a converted app honours it."""


LOG_FORMAT = "[%(asctime)s: %(levelname)s/%(processName)s] %(message)s"
TASK_LOG_FORMAT = (
    "[%(asctime)s: %(levelname)s/%(processName)s] %(task_name)s[%(task_id)s]: %(message)s"
)

SETTINGS: dict[str, Setting] = {
    "accept_content": Setting("list", ("json",)),
    "arangodb_backend_settings": Setting("dict"),
    "azureblockblob_base_path": Setting("str", "", "AZUREBLOCKBLOB_BASE_PATH"),
    "azureblockblob_connection_timeout": Setting("int", 20, "AZUREBLOCKBLOB_CONNECTION_TIMEOUT"),
    "azureblockblob_container_name": Setting("str", "celery", "AZUREBLOCKBLOB_CONTAINER_NAME"),
    "azureblockblob_read_timeout": Setting("int", 120, "AZUREBLOCKBLOB_READ_TIMEOUT"),
    "azureblockblob_retry_increment_base": Setting("int", 2, "AZUREBLOCKBLOB_RETRY_INCREMENT_BASE"),
    "azureblockblob_retry_initial_backoff_sec": Setting(
        "int", 2, "AZUREBLOCKBLOB_RETRY_INITIAL_BACKOFF_SEC"
    ),
    "azureblockblob_retry_max_attempts": Setting("int", 3, "AZUREBLOCKBLOB_RETRY_MAX_ATTEMPTS"),
    "beat_cron_starting_deadline": Setting("int"),
    "beat_enable_remote_control": Setting("bool", False),
    "beat_max_loop_interval": Setting("float", 0),
    "beat_remote_control_max_tick_age": Setting("float"),
    "beat_schedule": Setting("dict", {}, is_translated=True),
    "beat_schedule_filename": Setting("str", "celerybeat-schedule", is_translated=True),
    "beat_scheduler": Setting("str", "celery.beat:PersistentScheduler"),
    "beat_sync_every": Setting("int", 0),
    "broker_channel_error_retry": Setting("bool", False),
    "broker_connection_max_retries": Setting("int", 100),
    "broker_connection_retry": Setting("bool", True, is_translated=True),
    "broker_connection_retry_on_startup": Setting("bool", is_translated=True),
    "broker_connection_timeout": Setting("float", 4),
    "broker_failover_strategy": Setting("str"),
    "broker_heartbeat": Setting("int", 120),
    "broker_heartbeat_checkrate": Setting("int", 3.0),
    "broker_host": Setting("str", is_translated=True),
    "broker_login_method": Setting("str"),
    "broker_native_delayed_delivery_queue_type": Setting("str", "quorum"),
    "broker_password": Setting("str", is_translated=True),
    "broker_pool_acquire_timeout": Setting("float"),
    "broker_pool_limit": Setting("int", 10),
    "broker_port": Setting("int", is_translated=True),
    "broker_read_url": Setting("str", is_translated=True),
    "broker_transport": Setting("str"),
    "broker_transport_options": Setting("dict", {}, is_translated=True),
    "broker_url": Setting("str", is_translated=True),
    "broker_use_ssl": Setting("bool", False, is_translated=True),
    "broker_user": Setting("str", is_translated=True),
    "broker_vhost": Setting("str", is_translated=True),
    "broker_write_url": Setting("str", is_translated=True),
    "cache_backend": Setting("str"),
    "cache_backend_options": Setting("dict", {}),
    "cassandra_auth_kwargs": Setting("str", None, "CASSANDRA_AUTH_KWARGS"),
    "cassandra_auth_provider": Setting("str", None, "CASSANDRA_AUTH_PROVIDER"),
    "cassandra_bundle_path": Setting("str", None, "CASSANDRA_BUNDLE_PATH"),
    "cassandra_entry_ttl": Setting("float", None, "CASSANDRA_ENTRY_TTL"),
    "cassandra_keyspace": Setting("str", None, "CASSANDRA_KEYSPACE"),
    "cassandra_options": Setting("dict", {}, "CASSANDRA_OPTIONS"),
    "cassandra_port": Setting("str", None, "CASSANDRA_PORT"),
    "cassandra_read_consistency": Setting("str", None, "CASSANDRA_READ_CONSISTENCY"),
    "cassandra_servers": Setting("list", None, "CASSANDRA_SERVERS"),
    "cassandra_table": Setting("str", None, "CASSANDRA_TABLE"),
    "cassandra_write_consistency": Setting("str", None, "CASSANDRA_WRITE_CONSISTENCY"),
    "control_exchange": Setting("str", "celery", "CONTROL_EXCHANGE"),
    "control_queue_durable": Setting("bool", False, "CONTROL_QUEUE_DURABLE"),
    "control_queue_exclusive": Setting("bool", True, "CONTROL_QUEUE_EXCLUSIVE"),
    "control_queue_expires": Setting("float", 10.0, "CONTROL_QUEUE_EXPIRES"),
    "control_queue_ttl": Setting("float", 300.0, "CONTROL_QUEUE_TTL"),
    "cosmosdbsql_collection_name": Setting("str", "celerycol", "COSMOSDBSQL_COLLECTION_NAME"),
    "cosmosdbsql_consistency_level": Setting("str", "Session", "COSMOSDBSQL_CONSISTENCY_LEVEL"),
    "cosmosdbsql_database_name": Setting("str", "celerydb", "COSMOSDBSQL_DATABASE_NAME"),
    "cosmosdbsql_max_retry_attempts": Setting("int", 9, "COSMOSDBSQL_MAX_RETRY_ATTEMPTS"),
    "cosmosdbsql_max_retry_wait_time": Setting("int", 30, "COSMOSDBSQL_MAX_RETRY_WAIT_TIME"),
    "couchbase_backend_settings": Setting("dict"),
    "database_create_tables_at_setup": Setting("bool", True, "DATABASE_CREATE_TABLES_AT_SETUP"),
    "database_engine_callback": Setting("any", None, "DATABASE_ENGINE_CALLBACK"),
    "database_engine_options": Setting(
        "dict", {"pool_pre_ping": True, "pool_recycle": 3600}, "CELERY_RESULT_ENGINE_OPTIONS"
    ),
    "database_short_lived_sessions": Setting(
        "bool", False, "CELERY_RESULT_DB_SHORT_LIVED_SESSIONS"
    ),
    "database_table_names": Setting("dict", None, "CELERY_RESULT_DB_TABLENAMES"),
    "database_table_schemas": Setting("dict", None, "DATABASE_TABLE_SCHEMAS"),
    "database_url": Setting("str", None, "CELERY_RESULT_DBURI"),
    "elasticsearch_max_retries": Setting("int"),
    "elasticsearch_retry_on_timeout": Setting("bool"),
    "elasticsearch_save_meta_as_text": Setting("bool", True),
    "elasticsearch_timeout": Setting("float"),
    "enable_utc": Setting("bool", True, "ENABLE_UTC", is_translated=True),
    "event_exchange": Setting("str", "celeryev"),
    "event_queue_durable": Setting("bool", False),
    "event_queue_exclusive": Setting("bool", True),
    "event_queue_expires": Setting("float", 60.0),
    "event_queue_prefix": Setting("str", "celeryev"),
    "event_queue_ttl": Setting("float", 5.0),
    "event_serializer": Setting("str", "json"),
    "gcs_base_path": Setting("str", "", "GCS_BASE_PATH"),
    "gcs_bucket": Setting("str", None, "GCS_BUCKET"),
    "gcs_project": Setting("str", None, "GCS_PROJECT"),
    "gcs_ttl": Setting("float", 0, "GCS_TTL"),
    "imports": Setting("tuple", (), is_translated=True),
    "include": Setting("tuple", (), is_translated=True),
    "mongodb_backend_settings": Setting("dict"),
    "redis_backend_use_ssl": Setting("dict"),
    "redis_db": Setting("int"),
    "redis_host": Setting("str"),
    "redis_max_connections": Setting("int"),
    "redis_password": Setting("str"),
    "redis_port": Setting("int"),
    "redis_retry_on_timeout": Setting("bool", False),
    "redis_socket_connect_timeout": Setting("float"),
    "redis_socket_keepalive": Setting("bool", False),
    "redis_socket_timeout": Setting("float", 120.0),
    "redis_username": Setting("str"),
    "result_accept_content": Setting("list", None, "RESULT_ACCEPT_CONTENT"),
    "result_backend": Setting("str", is_translated=True),
    "result_backend_always_retry": Setting("bool", False),
    "result_backend_base_sleep_between_retries_ms": Setting("int", 10),
    "result_backend_max_retries": Setting("float", float("inf")),
    "result_backend_max_sleep_between_retries_ms": Setting("int", 10000),
    "result_backend_transport_options": Setting("dict", {}),
    "result_cache_max": Setting("int", -1, "CELERY_MAX_CACHED_RESULTS"),
    "result_chord_expires": Setting("float"),
    "result_chord_join_timeout": Setting("float", 3.0),
    "result_chord_retry_interval": Setting("float", 1.0),
    "result_compression": Setting("str"),
    "result_exchange": Setting("str", "celeryresults"),
    "result_exchange_type": Setting("str", "direct"),
    "result_expires": Setting(
        "float", datetime.timedelta(days=1), "CELERY_TASK_RESULT_EXPIRES", is_translated=True
    ),
    "result_extended": Setting("bool", False),
    "result_failure_expires": Setting("float", is_translated=True),
    "result_persistent": Setting("bool"),
    "result_serializer": Setting("str", "json"),
    "s3_access_key_id": Setting("str", None, "S3_ACCESS_KEY_ID"),
    "s3_base_path": Setting("str", None, "S3_BASE_PATH"),
    "s3_bucket": Setting("str", None, "S3_BUCKET"),
    "s3_endpoint_url": Setting("str", None, "S3_ENDPOINT_URL"),
    "s3_region": Setting("str", None, "S3_REGION"),
    "s3_secret_access_key": Setting("str", None, "S3_SECRET_ACCESS_KEY"),
    "security_cert_store": Setting("str"),
    "security_certificate": Setting("str"),
    "security_digest": Setting("str", "sha256"),
    "security_key": Setting("str"),
    "security_key_password": Setting("bytes"),
    "task_acks_late": Setting("bool", False),
    "task_acks_on_failure": Setting("bool"),
    "task_acks_on_failure_or_timeout": Setting("bool", True),
    "task_acks_on_timeout": Setting("bool"),
    "task_allow_error_cb_on_chord_header": Setting("bool", False),
    "task_always_eager": Setting("bool", False, is_translated=True),
    "task_annotations": Setting("any"),
    "task_compression": Setting("str", None, "CELERY_MESSAGE_COMPRESSION"),
    "task_create_missing_queue_exchange_type": Setting("str"),
    "task_create_missing_queue_type": Setting("str", "classic"),
    "task_create_missing_queues": Setting("bool", True),
    "task_default_delivery_mode": Setting("str", 2),
    "task_default_exchange": Setting("str"),
    "task_default_exchange_type": Setting("str", "direct"),
    "task_default_priority": Setting("str", is_translated=True),
    "task_default_queue": Setting("str", "celery", is_translated=True),
    "task_default_queue_type": Setting("str", "classic"),
    "task_default_rate_limit": Setting("str"),
    "task_default_routing_key": Setting("str"),
    "task_eager_propagates": Setting(
        "bool", False, "CELERY_EAGER_PROPAGATES_EXCEPTIONS", is_translated=True
    ),
    "task_ignore_result": Setting("bool", False, is_translated=True),
    "task_inherit_parent_priority": Setting("bool", False),
    "task_protocol": Setting("int", 2, "CELERY_TASK_PROTOCOL"),
    "task_publish_retry": Setting("bool", True, "CELERY_TASK_PUBLISH_RETRY"),
    "task_publish_retry_policy": Setting(
        "dict",
        {"max_retries": 3, "interval_start": 0, "interval_max": 1, "interval_step": 0.2},
        "CELERY_TASK_PUBLISH_RETRY_POLICY",
    ),
    "task_queue_max_priority": Setting("int"),
    "task_queues": Setting("dict", is_translated=True),
    "task_reject_on_worker_lost": Setting("bool", is_translated=True),
    "task_remote_tracebacks": Setting("bool", False),
    "task_repr_maxlevels": Setting("int", 3),
    "task_retry_on_worker_lost": Setting("bool", False, is_translated=True),
    "task_routes": Setting("any", is_translated=True),
    "task_send_sent_event": Setting("bool", False, "CELERY_SEND_TASK_SENT_EVENT"),
    "task_serializer": Setting("str", "json", "CELERY_TASK_SERIALIZER"),
    "task_soft_time_limit": Setting(
        "float", None, "CELERYD_TASK_SOFT_TIME_LIMIT", is_translated=True
    ),
    "task_store_eager_result": Setting("bool", False),
    "task_store_errors_even_if_ignored": Setting("bool", False),
    "task_time_limit": Setting("float", None, "CELERYD_TASK_TIME_LIMIT", is_translated=True),
    "task_track_started": Setting("bool", False),
    "timezone": Setting("str", is_translated=True),
    "worker_agent": Setting("str"),
    "worker_autoscaler": Setting("str", "celery.worker.autoscale:Autoscaler"),
    "worker_cancel_long_running_tasks_on_connection_loss": Setting("bool", False),
    "worker_concurrency": Setting("any", is_translated=True),
    "worker_consumer": Setting("str", "celery.worker.consumer:Consumer"),
    "worker_deduplicate_successful_tasks": Setting("bool", False),
    "worker_detect_quorum_queues": Setting("bool", True),
    "worker_direct": Setting("bool", False, "CELERY_WORKER_DIRECT"),
    "worker_disable_prefetch": Setting("bool", False),
    "worker_disable_rate_limits": Setting("bool", False, "CELERY_DISABLE_RATE_LIMITS"),
    "worker_enable_prefetch_count_reduction": Setting("bool", True),
    "worker_enable_remote_control": Setting("bool", True, "CELERY_ENABLE_REMOTE_CONTROL"),
    "worker_enable_soft_shutdown_on_idle": Setting("bool", False),
    "worker_eta_task_limit": Setting("int"),
    "worker_hijack_root_logger": Setting("bool", True),
    "worker_log_color": Setting("bool"),
    "worker_log_datefmt": Setting("str"),
    "worker_log_format": Setting("str", LOG_FORMAT),
    "worker_lost_wait": Setting("float", 10.0, "CELERYD_WORKER_LOST_WAIT"),
    "worker_max_memory_per_child": Setting("int", is_translated=True),
    "worker_max_tasks_per_child": Setting("int", is_translated=True),
    "worker_pool": Setting("str", "prefork", is_translated=True),
    "worker_pool_putlocks": Setting("bool", True),
    "worker_pool_restarts": Setting("bool", False),
    "worker_pool_start_method": Setting("str", "fork", is_translated=True),
    "worker_prefetch_multiplier": Setting("int", 4),
    "worker_proc_alive_timeout": Setting("float", 4.0),
    "worker_redirect_stdouts": Setting("bool", True, "CELERY_REDIRECT_STDOUTS"),
    "worker_redirect_stdouts_level": Setting("str", "WARNING", "CELERY_REDIRECT_STDOUTS_LEVEL"),
    "worker_send_task_events": Setting("bool", False, "CELERY_SEND_EVENTS"),
    "worker_soft_shutdown_timeout": Setting("float", 0.0),
    "worker_state_db": Setting("str"),
    "worker_task_log_datefmt": Setting("str"),
    "worker_task_log_format": Setting("str", TASK_LOG_FORMAT),
    "worker_timer": Setting("str"),
    "worker_timer_precision": Setting("float", 1.0),
}

_OLD_PREFIXES = {"beat": "CELERYBEAT", "broker": "BROKER", "task": "CELERY", "worker": "CELERYD"}


def regular_old_name(name: str) -> str:
    """The upper-case name that a setting had before Celery 4, unless the table gives another."""
    section, _, rest = name.partition("_")
    is_renamed = rest and section in _OLD_PREFIXES
    return (f"{_OLD_PREFIXES[section]}_{rest}" if is_renamed else f"CELERY_{name}").upper()


OLD_NAMES = {
    name: each.irregular_old_name or regular_old_name(name) for name, each in SETTINGS.items()
}
NEW_NAMES = {old: name for name, old in OLD_NAMES.items()}

WITHOUT_DEFAULT = frozenset(
    {
        "cassandra_secure_bundle_path",
        "dynamodb_endpoint_url",
        "firestore_project",
        "gcs_threadpool_maxsize",
        "taskmq_async_connections",
        "taskmq_beat_leader",
        "taskmq_dead_letter_bytes",
        "taskmq_dead_letter_expires",
        "taskmq_history",
        "taskmq_job_log_bytes",
        "taskmq_job_logs",
        "taskmq_keep_unknown_tasks",
        "taskmq_kill_after_terminate",
        "taskmq_lifespan",
        "taskmq_metrics",
        "taskmq_recent_successes",
        "taskmq_replaces",
        "taskmq_restart_after_steps",
        "taskmq_share_beat_runs",
        "taskmq_stepwise",
        "taskmq_store_revocations",
        "taskmq_wire",
    }
)
"""Known settings without a default: some of Celery's, and our own."""
