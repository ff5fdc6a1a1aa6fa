"""Celery's settings, by what a converted app does with them."""

from __future__ import annotations

from taskmq.base.celery.settings import OLD_NAMES, SETTINGS, WITHOUT_DEFAULT, regular_old_name

__all__ = ["HONOURED", "NEW_NAMES", "NOT_APPLIED", "REDBEAT", "REFUSED", "is_harmless", "old_name"]

HONOURED = {name: each.default for name, each in SETTINGS.items() if each.is_translated}
"""The settings that are translated, with Celery's defaults."""

_JSON = (
    ("json", "application/json"),
    "taskmq sends JSON; switch to json, also in accept_content, and pass objects as ids or "
    "dicts. Dates, decimals, UUIDs and bytes keep their types",
)
_RETRY = (
    (True,),
    "remove it, and give retry=taskmq.Retry(max_attempts=N) to converted tasks that need it",
)
REDBEAT = (
    "redbeat.RedBeatScheduler",
    "redbeat:RedBeatScheduler",
    "redbeat.schedulers.RedBeatScheduler",
    "redbeat.schedulers:RedBeatScheduler",
)
_SCHEDULERS = (
    "celery.beat:PersistentScheduler",
    "celery.beat.PersistentScheduler",
    "django",
    "django_celery_beat.schedulers:DatabaseScheduler",
    "django_celery_beat.schedulers.DatabaseScheduler",
    *REDBEAT,
)
REFUSED: dict[str, tuple[tuple[object, ...], str]] = {
    "beat_cron_starting_deadline": (
        (),
        "remove it; a missed run is then made up for once, however late",
    ),
    "beat_scheduler": (
        _SCHEDULERS,
        "taskmq has its own scheduler; remove this, and use beat_schedule",
    ),
    "broker_login_method": (("PLAIN", "AMQPLAIN"), "log in with a password in broker_url"),
    "broker_transport": (("redis", "amqp", "pyamqp"), "make it the scheme of broker_url"),
    "result_serializer": _JSON,
    "security_key": ((), "taskmq does not sign jobs; restrict access to the store instead"),
    "task_acks_late": (
        (True,),
        'remove it, and give ack="on_receipt" to tasks that must not run twice',
    ),
    "task_acks_on_failure": _RETRY,
    "task_acks_on_failure_or_timeout": _RETRY,
    "task_acks_on_timeout": _RETRY,
    "task_annotations": (
        ({}, [], ()),
        "set these options on each task instead; a converted task has timeout= for "
        "soft_time_limit, hard_timeout= for time_limit, and retry=taskmq.Retry(...)",
    ),
    "task_default_rate_limit": (
        (),
        'set rate_limit= on each task instead, with rate_scope="worker" on a converted one',
    ),
    "task_inherit_parent_priority": ((False,), "pass priority= where a task submits a job"),
    "task_serializer": _JSON,
    "taskmq_lifespan": (
        (),
        "return it from lifespan() of a taskmq.hooks.WorkerHook, added with app.add_hook(...)",
    ),
    "worker_autoscaler": (("celery.worker.autoscale:Autoscaler",), "use --autoscale"),
    "worker_consumer": (
        ("celery.worker.consumer:Consumer",),
        "move its code to handlers of worker_ready and worker_shutdown",
    ),
    "worker_direct": ((False,), "give each worker a queue of its own with -Q"),
    "worker_disable_rate_limits": ((False,), "remove it, and any rate_limit= of the tasks"),
}
"""The settings that cannot be honoured: their acceptable values beside ``None``, and what to do."""

_LOG_FORMAT = "the worker has its own format; configure logging in a handler of setup_logging"
NOT_APPLIED = {
    "task_compression": "set compression= on each task",
    "worker_log_datefmt": _LOG_FORMAT,
    "worker_log_format": _LOG_FORMAT,
    "worker_soft_shutdown_timeout": "set taskmq_shutdown_timeout to limit a shutdown",
    "worker_state_db": "revocations from before the switch are not read; revoke those tasks again",
    "worker_task_log_datefmt": _LOG_FORMAT,
    "worker_task_log_format": _LOG_FORMAT,
}
"""The settings whose loss is visible, but does not change which jobs run."""

_HARMLESS_PREFIXES = (
    # Celery's result backends. The results of Celery messages are still read from them.
    *("arangodb_", "azureblockblob_", "cache_backend", "cassandra_", "cosmosdbsql_", "couchbase_"),
    *("database_", "dynamodb_", "elasticsearch_", "firestore_", "gcs_", "mongodb_", "redis_"),
    *("result_backend_", "result_chord_", "result_exchange", "s3_", "security_"),
    # Connections, which each store handles itself.
    *("broker_connection_", "broker_heartbeat", "broker_pool_", "task_publish_retry"),
    # Celery's events and remote control.
    *("beat_remote_", "control_", "event_", "worker_enable_"),
    # Libraries that the engine replaces.
    *("redbeat_", "singleton_"),
    # The declaration of Celery's own queues.
    *("task_create_missing_", "task_default_exchange"),
)
_CLASSIFIED = {*HONOURED, *REFUSED, *NOT_APPLIED}
_HARMLESS = {
    name
    for name in (*SETTINGS, *WITHOUT_DEFAULT, "db_reuse_max", "taskmq_warn_celery_calls")
    if name not in _CLASSIFIED and not name.startswith(_HARMLESS_PREFIXES)
}


def is_harmless(name: str) -> bool:
    """Whether a setting only tunes Celery's own machinery."""
    return name in _HARMLESS or name.startswith(_HARMLESS_PREFIXES)


def old_name(name: str) -> str:
    """The upper-case name that a setting had before Celery 4."""
    return OLD_NAMES.get(name) or regular_old_name(name)


NEW_NAMES = {
    old_name(name): name
    for name in sorted(_CLASSIFIED | _HARMLESS)
    if not name.startswith("taskmq_")
}
