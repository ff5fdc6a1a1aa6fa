"""Build the calls of built-in jobs. `taskmq.execution.builtin_tasks` has their tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq.call import Call, Options
from taskmq.codec import JSON
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.key_scopes import dedup_claim

from .definitions import REVOKE_CHILDREN

if TYPE_CHECKING:
    from taskmq.tasks.context import TaskContext
    from taskmq.tasks.registry import Registry
    from taskmq.tasks.task import Task

__all__ = ["TOP_PRIORITY", "cleanup_call", "internal_call"]

TOP_PRIORITY = 9


def internal_call(tasks: Registry[Task[..., Any]], task: str, queue: str, *args: str) -> Call[Any]:
    """A built-in job that goes ahead of the queue's other jobs, and leaves no record."""
    options = Options(
        queue=queue, priority=TOP_PRIORITY, store_result=False, result_ttl=0.0, codec=JSON
    )
    return Call(tasks[task], args, {}, options)


def cleanup_call(context: TaskContext) -> Call[Any]:
    """The built-in job that revokes a job's awaited children and releases its dedup key, if the job
    is revoked or deleted. Its id is fixed, so it is stored once."""
    envelope, scope = context.envelope, context._runtime.middleware.scope_headers
    keys = () if envelope.dedup is None else (dedup_claim(envelope, scope),)
    return replace(
        internal_call(context._runtime.tasks, REVOKE_CHILDREN, context.queue, context.id, *keys),
        id=f"{context.id}.children",
        after=(Dependency(context.id),),
        run_if="failed",
    )
