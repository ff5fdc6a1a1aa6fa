"""Find the tasks that a pool cannot run as they are declared."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["NEEDS_ASYNCIO", "NEEDS_PROCESSES", "NEEDS_STORE", "Refusal", "unsuitable_tasks"]

NEEDS_ASYNCIO = "needs_asyncio_pool"
NEEDS_PROCESSES = "needs_processes_pool"
NEEDS_STORE = "needs_shared_store"


class Refusal(NamedTuple):
    """``reason`` is stored with a parked job, and ``text`` says what to do."""

    reason: str
    text: str


def unsuitable_tasks(
    runtime: Runtime,
    pool: str,
    *,
    runs_coroutines: bool,
    reaches_store: bool,
    refuses_hard_limits: bool,
) -> dict[str, Refusal]:
    """The refusal of each such task, by its name."""
    found = {}
    for task in runtime.tasks:
        if task._taskmq_spec.is_async and not runs_coroutines:
            found[task.name] = Refusal(
                NEEDS_ASYNCIO,
                f"task {task.name!r} is async def, which the {pool} pool cannot run: "
                "name no pool, or use pool='asyncio'",
            )
        elif task.policy.dedup is not None and not reaches_store:
            found[task.name] = Refusal(
                NEEDS_STORE,
                f"task {task.name!r} has a dedup key, and the store {runtime.store_name} "
                f"is local to one process: children of the {pool} pool cannot reach it"
                " (use another store, e.g. sqlite:///jobs.db, or pool='threads')",
            )
        elif task.policy.hard_timeout is not None and refuses_hard_limits:
            found[task.name] = Refusal(
                NEEDS_PROCESSES,
                f"task {task.name!r} has a hard_timeout, and the {pool} pool cannot kill jobs: run"
                " `taskmq worker` without a pool, use pool='processes', or set"
                " unsupported_limits='warn' to go without the limit",
            )
    return found
