"""Celery's old setting names, their replacements, and removed settings.

The codemod installs without the engine, so a test keeps the names equal to the engine's table.
"""

from __future__ import annotations

__all__ = ["GONE", "NEW_NAMES", "OLD_TO_NEW"]

PREFIXES = {"beat": "CELERYBEAT", "broker": "BROKER", "task": "CELERY", "worker": "CELERYD"}
PREFIXED = """
    accept_content arangodb_backend_settings beat_cron_starting_deadline beat_enable_remote_control
    beat_max_loop_interval beat_remote_control_max_tick_age beat_schedule beat_schedule_filename
    beat_scheduler beat_sync_every broker_channel_error_retry broker_connection_max_retries
    broker_connection_retry broker_connection_retry_on_startup broker_connection_timeout
    broker_failover_strategy broker_heartbeat broker_heartbeat_checkrate broker_host
    broker_login_method broker_native_delayed_delivery_queue_type broker_password
    broker_pool_acquire_timeout broker_pool_limit broker_port broker_read_url broker_transport
    broker_transport_options broker_url broker_use_ssl broker_user broker_vhost broker_write_url
    cache_backend cache_backend_options couchbase_backend_settings elasticsearch_max_retries
    elasticsearch_retry_on_timeout elasticsearch_save_meta_as_text elasticsearch_timeout
    event_exchange event_queue_durable event_queue_exclusive event_queue_expires event_queue_prefix
    event_queue_ttl event_serializer imports include mongodb_backend_settings redis_backend_use_ssl
    redis_db redis_host redis_max_connections redis_password redis_port redis_retry_on_timeout
    redis_socket_connect_timeout redis_socket_keepalive redis_socket_timeout redis_username
    result_backend result_backend_always_retry result_backend_base_sleep_between_retries_ms
    result_backend_max_retries result_backend_max_sleep_between_retries_ms
    result_backend_transport_options result_chord_expires result_chord_join_timeout
    result_chord_retry_interval result_compression result_exchange result_exchange_type
    result_extended result_failure_expires result_persistent result_serializer security_cert_store
    security_certificate security_digest security_key security_key_password task_acks_late
    task_acks_on_failure task_acks_on_failure_or_timeout task_acks_on_timeout
    task_allow_error_cb_on_chord_header task_always_eager task_annotations
    task_create_missing_queue_exchange_type task_create_missing_queue_type
    task_create_missing_queues task_default_delivery_mode task_default_exchange
    task_default_exchange_type task_default_priority task_default_queue task_default_queue_type
    task_default_rate_limit task_default_routing_key task_ignore_result task_inherit_parent_priority
    task_queue_max_priority task_queues task_reject_on_worker_lost task_remote_tracebacks
    task_repr_maxlevels task_retry_on_worker_lost task_routes task_store_eager_result
    task_store_errors_even_if_ignored task_track_started timezone worker_agent worker_autoscaler
    worker_cancel_long_running_tasks_on_connection_loss worker_concurrency worker_consumer
    worker_deduplicate_successful_tasks worker_detect_quorum_queues worker_disable_prefetch
    worker_enable_prefetch_count_reduction worker_enable_soft_shutdown_on_idle worker_eta_task_limit
    worker_hijack_root_logger worker_log_color worker_log_datefmt worker_log_format
    worker_max_memory_per_child worker_max_tasks_per_child worker_pool worker_pool_putlocks
    worker_pool_restarts worker_pool_start_method worker_prefetch_multiplier
    worker_proc_alive_timeout worker_soft_shutdown_timeout worker_state_db worker_task_log_datefmt
    worker_task_log_format worker_timer worker_timer_precision
"""
"""The old name has one of `PREFIXES` in place of the first word, or else ``CELERY_`` before it."""
UPPER_CASE = """
    azureblockblob_base_path azureblockblob_connection_timeout azureblockblob_container_name
    azureblockblob_read_timeout azureblockblob_retry_increment_base
    azureblockblob_retry_initial_backoff_sec azureblockblob_retry_max_attempts cassandra_auth_kwargs
    cassandra_auth_provider cassandra_bundle_path cassandra_entry_ttl cassandra_keyspace
    cassandra_options cassandra_port cassandra_read_consistency cassandra_servers cassandra_table
    cassandra_write_consistency control_exchange control_queue_durable control_queue_exclusive
    control_queue_expires control_queue_ttl cosmosdbsql_collection_name
    cosmosdbsql_consistency_level cosmosdbsql_database_name cosmosdbsql_max_retry_attempts
    cosmosdbsql_max_retry_wait_time database_create_tables_at_setup database_engine_callback
    database_table_schemas enable_utc gcs_base_path gcs_bucket gcs_project gcs_ttl
    result_accept_content s3_access_key_id s3_base_path s3_bucket s3_endpoint_url s3_region
    s3_secret_access_key
"""
IRREGULAR = {
    "CELERYD_TASK_SOFT_TIME_LIMIT": "task_soft_time_limit",
    "CELERYD_TASK_TIME_LIMIT": "task_time_limit",
    "CELERYD_WORKER_LOST_WAIT": "worker_lost_wait",
    "CELERY_DISABLE_RATE_LIMITS": "worker_disable_rate_limits",
    "CELERY_EAGER_PROPAGATES_EXCEPTIONS": "task_eager_propagates",
    "CELERY_ENABLE_REMOTE_CONTROL": "worker_enable_remote_control",
    "CELERY_MAX_CACHED_RESULTS": "result_cache_max",
    "CELERY_MESSAGE_COMPRESSION": "task_compression",
    "CELERY_REDIRECT_STDOUTS": "worker_redirect_stdouts",
    "CELERY_REDIRECT_STDOUTS_LEVEL": "worker_redirect_stdouts_level",
    "CELERY_RESULT_DBURI": "database_url",
    "CELERY_RESULT_DB_SHORT_LIVED_SESSIONS": "database_short_lived_sessions",
    "CELERY_RESULT_DB_TABLENAMES": "database_table_names",
    "CELERY_RESULT_ENGINE_OPTIONS": "database_engine_options",
    "CELERY_SEND_EVENTS": "worker_send_task_events",
    "CELERY_SEND_TASK_SENT_EVENT": "task_send_sent_event",
    "CELERY_TASK_PROTOCOL": "task_protocol",
    "CELERY_TASK_PUBLISH_RETRY": "task_publish_retry",
    "CELERY_TASK_PUBLISH_RETRY_POLICY": "task_publish_retry_policy",
    "CELERY_TASK_RESULT_EXPIRES": "result_expires",
    "CELERY_TASK_SERIALIZER": "task_serializer",
    "CELERY_WORKER_DIRECT": "worker_direct",
}


def _prefixed(name: str) -> str:
    section, _, rest = name.partition("_")
    return (f"{PREFIXES[section]}_{rest}" if section in PREFIXES else f"CELERY_{name}").upper()


OLD_TO_NEW = {
    **{_prefixed(name): name for name in PREFIXED.split()},
    **{name.upper(): name for name in UPPER_CASE.split()},
    **IRREGULAR,
}
"""The current name of every setting that had another name in Celery 3."""

NEW_NAMES = frozenset(OLD_TO_NEW.values())

GONE = {
    "BROKER_BACKEND": "use the scheme of broker_url",
    "CELERYD_AUTORELOADER": "Celery 4 removed reloading",
    "CELERYD_AUTORELOAD": "Celery 4 removed reloading",
    "CELERYD_BOOT_STEPS": "add bootsteps to app.steps",
    "CELERYD_FORCE_EXECV": "was removed in Celery 4",
    "CELERYD_LOG_FILE": "pass --logfile",
    "CELERYD_LOG_LEVEL": "pass --loglevel",
    "CELERYMON_LOG_FORMAT": "Celery 3.1 removed celerymon",
    "CELERY_AMQP_TASK_RESULT_EXPIRES": "is result_expires",
    "CELERY_AMQP_TASK_RESULT_CONNECTION_MAX": "the amqp result backend is gone",
    "CELERY_BACKEND": "is result_backend",
    "CELERY_CHORD_PROPAGATES": "chords always propagate",
    "CELERY_SEND_TASK_ERROR_EMAILS": "Celery 4 removed error mail: use the task_failure signal",
    "CELERY_TASK_ERROR_WHITELIST": "Celery 4 removed error mail: use the task_failure signal",
    "CELERY_TASK_ERROR_EMAILS": "Celery 4 removed error mail: use the task_failure signal",
}
"""Obsolete settings, and what to do instead."""
