"""Refuse the uses of ``taskmq={...}`` options that would ignore them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

__all__ = ("check_call", "check_mappable")


def check_call(name: str, options: Mapping[str, Any]) -> None:
    """Raises ``TypeError`` if a call has the options that only a task can have."""
    if options.get("taskmq"):
        raise TypeError(
            f"task {name!r}: taskmq={{...}} is not an option of a call. Set it on the task, as in "
            "@app.task(taskmq={...}); a call with its own task_id is never merged"
        )


def check_mappable(task: object) -> None:
    """Raises ``TypeError`` if a task has keys or limits, which apply only to jobs of its own."""
    # Any object may be registered. `native` is set on the counterpart of a native task.
    options, native = getattr(task, "taskmq", None), getattr(task.__class__, "native", None)
    has_native_keys = native is not None and (
        native._taskmq_spec.rules or native.policy.unique or native.policy.dedup
    )
    if has_native_keys or (options and isinstance(options, Mapping)):
        raise TypeError(
            f"{task!r} has keys or limits, which chunks, map and starmap would ignore: they call "
            "its function directly. Send each item with delay()"
        )
