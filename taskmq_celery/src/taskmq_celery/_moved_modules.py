"""The released import paths of the modules that have moved."""

from __future__ import annotations

__all__ = ["MOVED"]


def _moved(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"celery._bridge{new}.{name}" for name in names.split()}


def _merged(package: str, into: str, names: str) -> dict[str, str]:
    return {f"{package}.{name}": f"{package}.{into}" for name in names.split()}


MOVED = {
    **_moved("celery.app", ".app", "chord_unlock configured connections kombu_without_lua"),
    **_moved("celery.app", ".app", "native_schedules redact"),
    **_moved("celery.app", ".execution", "callbacks context coroutines"),
    **_moved("celery.app", ".execution", "eager log_policies outages outcomes replacing retrying"),
    **_moved("celery.app", ".publishing", "destinations hooks message_publishing"),
    **_moved("celery.app", ".publishing", "patched_producer redis_publishing reply_queues"),
    **_moved("celery.app", ".publishing", "republishing sending sent_events stepwise"),
    "celery.app.drafts": "celery._bridge.publishing.templates",
    "celery.app.publishing": "celery._bridge.publishing.publish",
    **_moved("taskmq_celery", "", "control native results tracing worker"),
    "taskmq_celery.engine": "celery._bridge.released_engine_names",
    **_moved("taskmq_celery.execution", ".execution", "custom_strategies dropped_tasks"),
    **_moved("taskmq_celery.execution", ".execution", "run_job successors"),
    **_moved("taskmq_celery.graph", ".publishing", "submission"),
    "taskmq_celery.graph.pauses": "celery._bridge.publishing.submission",
    "taskmq_celery.graph.id_reuse": "celery._bridge.publishing.submission",
    **_moved("taskmq_celery.wire", ".control", "by_url store_channel"),
    **_moved("taskmq_celery.wire", ".publishing", "stored_messages"),
    "taskmq_celery.wire.forwarding": "taskmq.model.forwarding",
    "celery.result.watcher": "celery._bridge.results.watcher",
    "celery.app.batched_results": "celery._bridge.execution.outcomes",
    "celery.app.duplicates": "celery._bridge.execution.tracer",
    "celery.worker.observer": "celery._bridge.execution.worker_hook",
    "taskmq_celery.execution.task_ids": "celery._bridge.execution.worker_hook",
    **_merged("celery.backends", "records", "payloads"),
    **_merged("taskmq_celery.execution", "result_encoding", "backend_record"),
    **_merged("taskmq_celery.wire", "messages", "redis.payloads"),
}
"""The new name of each module or package."""
