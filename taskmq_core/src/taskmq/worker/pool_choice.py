"""Choose the pool of a worker whose configuration names none."""

from __future__ import annotations

import os
import threading
from collections.abc import Collection
from typing import Any

from taskmq.call import Call
from taskmq.client.runtime import Runtime
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.execution.attempts import runs_on_loop
from taskmq.tasks.task import Task
from taskmq.transport import known_capabilities

__all__ = ["can_use_processes", "default_pool", "in_process_pool"]


def can_use_processes(runtime: Runtime) -> bool:
    """False on Windows, inside a web server, and for a store that children cannot reach."""
    return (
        hasattr(os, "fork")
        and threading.current_thread() is threading.main_thread()
        and runtime.host_loop is None
        and known_capabilities(runtime.transport).shared
    )


def in_process_pool(runtime: Runtime) -> str:
    """The pool that can run every task of the app without child processes."""
    return "asyncio" if any(task._taskmq_spec.is_async for task in runtime.tasks) else "threads"


def default_pool(runtime: Runtime, config: Config, queues: Collection[str]) -> str:
    """The pool that can run the tasks of ``queues`` and end them at their time limits. Raises
    `ConfigError` if there is none."""
    default = runtime.config.default_queue
    # A router function, for which the queue is None, may choose any queue.
    usual_queue = runtime.routing.usual_queue
    served = [task for task in runtime.tasks if usual_queue(task, default) in (*queues, None)]
    awaited = [task for task in served if task._taskmq_spec.is_async]
    timed = [task for task in served if _needs_processes(runtime, config, task)]
    if timed and awaited:
        raise ConfigError(
            f"no pool suits this worker: task {timed[0].name!r} is a plain function with a time "
            f"limit, which needs the processes pool, and {awaited[0].name!r} is async def, which "
            "needs the asyncio pool. Give the two kinds different queues, as in "
            "@app.task(queue='timed'), and start a worker for each: --queues timed, and "
            "--exclude-queues timed. With --pool asyncio, one worker runs both, but a timeout does "
            "not stop a plain task"
        )
    return "processes" if timed else in_process_pool(runtime)


def _needs_processes(runtime: Runtime, config: Config, task: Task[..., Any]) -> bool:
    """Whether a plain task has a time limit: its own, or from a setting, a route or a schedule."""
    if runs_on_loop(task):  # Django's async tasks run in any pool, and apply their own timeout.
        return not task._taskmq_spec.is_async and task.policy.hard_timeout is not None
    routed = runtime.routing.apply_mappings(Call(task)) or Call(task)
    return (
        any(each.timeout or each.hard_timeout for each in (task.policy, routed.with_))
        or any(each.task_timeout or each.task_hard_timeout for each in (config, runtime.config))
        or any(
            each.options.get("timeout") or each.options.get("hard_timeout")
            for each in runtime.schedules
            if each.task == task.name
        )
    )
