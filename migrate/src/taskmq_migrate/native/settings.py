"""Which of Celery's settings a converted app honours, refuses or does not apply.

The app decides that again at run time (``taskmq.compat``). A test keeps the two lists equal.
"""

from __future__ import annotations

from .djangoapps import DATABASE_SCHEDULERS

__all__ = ["NOT_APPLIED", "READABLE", "REDBEAT", "REDBEAT_NOTICE", "REFUSED", "REPLACEMENTS"]

READABLE = frozenset(
    {"beat_schedule", "enable_utc", "imports", "include", "timezone"}
    | {f"broker_{each}" for each in ("host", "password", "port", "user", "vhost", "use_ssl")}
    | {f"broker_{each}" for each in ("read_url", "transport_options", "url", "write_url")}
    | {f"result_{each}" for each in ("backend", "expires", "failure_expires")}
    | {f"task_{each}" for each in ("always_eager", "eager_propagates", "ignore_result")}
    | {f"task_{each}" for each in ("default_priority", "default_queue", "queues", "routes")}
    | {"task_soft_time_limit", "task_time_limit", "worker_concurrency", "worker_pool"}
    | {"beat_schedule_filename", "broker_connection_retry", "broker_connection_retry_on_startup"}
    | {"task_reject_on_worker_lost", "task_retry_on_worker_lost"}
    | {"worker_max_memory_per_child", "worker_max_tasks_per_child", "worker_pool_start_method"}
)
"""``app.conf`` has these even if the project does not set them."""

REDBEAT = (
    "redbeat.RedBeatScheduler",
    "redbeat:RedBeatScheduler",
    "redbeat.schedulers.RedBeatScheduler",
    "redbeat.schedulers:RedBeatScheduler",
)
REDBEAT_NOTICE = (
    "taskmq's scheduler replaces RedBeat. It reads neither the last runs in Redis nor entries that "
    "exist only there; add such entries to beat_schedule"
)
ACCEPTED: dict[str, tuple[object, ...]] = {
    "beat_scheduler": (
        "celery.beat:PersistentScheduler",
        "celery.beat.PersistentScheduler",
        *DATABASE_SCHEDULERS,
        *REDBEAT,
    ),
    "broker_login_method": ("PLAIN", "AMQPLAIN"),
    "broker_transport": ("redis", "amqp", "pyamqp"),
    "task_annotations": ({}, [], ()),
    "worker_autoscaler": ("celery.worker.autoscale:Autoscaler",),
    "worker_consumer": ("celery.worker.consumer:Consumer",),
    "worker_pool": ("prefork", "processes", "solo", "threads"),
    **dict.fromkeys(("result_serializer", "task_serializer"), ("json", "application/json")),
    "task_acks_late": (True,),
    **{f"task_acks_on_{each}": (True,) for each in ("failure", "failure_or_timeout", "timeout")},
    **dict.fromkeys(
        ("task_inherit_parent_priority", "worker_direct", "worker_disable_rate_limits"), (False,)
    ),
}
ADVICE = {
    "beat_cron_starting_deadline": "remove it; a missed run is then made up for once, however late",
    "beat_scheduler": "taskmq has its own scheduler; remove this, and use beat_schedule",
    "broker_login_method": "log in with a password in broker_url",
    "broker_transport": "make it the scheme of broker_url",
    "security_key": "taskmq does not sign jobs; restrict access to the store instead",
    "task_acks_late": 'remove it, and give ack="on_receipt" to tasks that must not run twice',
    "task_annotations": "set these options on each task instead; a converted task has timeout= for "
    "soft_time_limit, hard_timeout= for time_limit, and retry=taskmq.Retry(...)",
    "task_default_rate_limit": 'set rate_limit= on each task instead, with rate_scope="worker" '
    "on a converted one",
    "task_inherit_parent_priority": "pass priority= where a task submits a job",
    "taskmq_lifespan": "return it from lifespan() of a taskmq.hooks.WorkerHook, added with "
    "app.engine.add_hook(...)",
    "worker_autoscaler": "use --autoscale",
    "worker_consumer": "move its code to handlers of worker_ready and worker_shutdown",
    "worker_direct": "give each worker a queue of its own with -Q",
    "worker_disable_rate_limits": "remove it, and any rate_limit= of the tasks",
    "worker_pool": 'write "prefork", "threads" or "solo", or choose the pool with -P',
    **dict.fromkeys(
        ("result_serializer", "task_serializer"),
        "taskmq sends JSON; switch to json, also in accept_content, and pass objects as ids or "
        "dicts. Dates, decimals, UUIDs and bytes keep their types",
    ),
    **dict.fromkeys(
        (name for name in ACCEPTED if name.startswith("task_acks_on_")),
        "remove it, and give retry=taskmq.Retry(max_attempts=N) to converted tasks that need it",
    ),
}
REFUSED = {name: (ACCEPTED.get(name, ()), advice) for name, advice in ADVICE.items()}
"""The settings that cannot be honoured: their acceptable values beside ``None``, and what to do."""

REPLACEMENTS = {
    "beat_cron_starting_deadline": ("late-schedules", "None"),
    "task_acks_late": ("at-least-once", "None"),
    "task_inherit_parent_priority": ("no-inherited-priority", "False"),
    "worker_autoscaler": ("builtin-autoscaler", '"celery.worker.autoscale:Autoscaler"'),
    "worker_disable_rate_limits": ("rate-limits-apply", "False"),
}
"""For a refused setting: the difference that a project can accept, and the value that it gets."""

NOT_APPLIED = {
    "task_compression": "set compression= on each task",
    "worker_soft_shutdown_timeout": "set taskmq_shutdown_timeout to limit a shutdown",
    "worker_state_db": "revocations from before the switch are not read; revoke those tasks again",
    **{
        f"worker_{kind}_{part}": "the worker has its own format; configure logging in a "
        "handler of setup_logging"
        for kind in ("log", "task_log")
        for part in ("format", "datefmt")
    },
}
"""The settings whose loss is visible, but does not change which jobs run."""
