"""The built-in tasks, which workflows, steps and ``on_failure`` use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq.call import Call, Replacement
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.ids import child_id, new_id
from taskmq.jobs.policy import TaskPolicy
from taskmq.steps.definitions import CALL_ON_FAILURE
from taskmq.steps.methods import STEP_TASKS
from taskmq.tasks.binding import bind
from taskmq.tasks.context import current_task
from taskmq.tasks.task import FunctionTask
from taskmq.transport.documents.workflow_plans import COLLECT, MAP

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["BUILTIN_TASKS", "COLLECT", "MAP", "builtin_tasks"]

BUILTIN_TASKS = frozenset({MAP, COLLECT, *STEP_TASKS})
MAX_DELIVERIES = 20
"""High, because they run no user code: a crash of their worker is usually caused by another job."""


def builtin_tasks(runtime: Runtime) -> list[FunctionTask[..., Any]]:
    """Create the built-in tasks and bind them to the app."""
    policy = TaskPolicy(max_deliveries=MAX_DELIVERIES)
    tasks: list[FunctionTask[..., Any]] = [
        FunctionTask(map_items, name=MAP, policy=policy),
        FunctionTask(collect, name=COLLECT, policy=policy),
        *(FunctionTask(act_for_job, name=name, policy=policy) for name in STEP_TASKS),
    ]
    for task in tasks:
        task._taskmq_change(applies_middleware=task.name == CALL_ON_FAILURE)
        bind(task, runtime.app)
    return tasks


def act_for_job(*args: str, **_from_middleware: Any) -> None:
    """The body of `STEP_TASKS`. Most workers never run one, so the imports are lazy."""
    from .failure_hooks import call_on_failure
    from .step_jobs import run_step_job

    context = current_task()
    if context.task == CALL_ON_FAILURE:
        call_on_failure(context, *args)
    else:
        run_step_job(context, *args)


def collect(results: list[Any], **_from_middleware: Any) -> list[Any]:
    """Return the collected results of several jobs."""
    return results


def map_items(
    items: Sequence[Any], task: str, options: dict[str, Any], **_from_middleware: Any
) -> Any:
    """Replace this job with one ``task`` job per item; its result is the list of their results."""
    context = current_task()
    runtime, workflow = context._runtime, context.envelope.workflow or context.id
    mapped = runtime.tasks[task]
    if not isinstance(items, (list, tuple)):
        raise TypeError(
            f"cannot map {task} over {type(items).__name__}: the node must return a list"
        )
    calls: list[Call[Any]] = []
    ids = sorted(new_id() for _ in items)
    for item, item_id in zip(items, ids, strict=True):
        job_id = child_id(context.id, item_id)
        call = mapped.call(item)
        call = call.options(**options) if options else call
        calls.append(replace(call, workflow=workflow, feeds=True, id=job_id))
    if not calls:
        return []
    after = tuple(Dependency(str(call.id), 0, collect=True) for call in calls)
    gather: Call[Any] = Call(runtime.tasks[COLLECT], after=after, workflow=workflow, feeds=True)
    last = replace(gather.options(queue=context.queue), id=child_id(context.id, new_id()))
    pending = context.begin_submit((*calls, last))
    return Replacement(pending.calls, str(last.id), pending=pending)
