"""The private names of billiard that we use."""

from __future__ import annotations

from typing import Any

from taskmq.base.imports import Library

BILLIARD = Library("billiard", "billiard==4.3.2")


def can_run_exit_hooks(worker_class: type) -> bool:
    return BILLIARD.supports("Running patches to billiard's exit", (worker_class, "_do_exit"))


def exit_worker(worker: Any, pid: int, exitcode: int) -> None:
    """Call the worker's ``on_exit``, through whatever libraries have wrapped around it."""
    BILLIARD.get(worker, "_do_exit")(pid, exitcode)
