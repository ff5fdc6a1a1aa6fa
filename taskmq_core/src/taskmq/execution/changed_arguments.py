"""The envelope of a retry whose arguments differ from the stored ones."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from taskmq.call import NO_OPTIONS, Call
from taskmq.jobs.envelope import Sealed

if TYPE_CHECKING:
    from taskmq.tasks.context import TaskContext
    from taskmq.tasks.task import Task

__all__ = ["changed_envelope"]


def changed_envelope(
    task: Task[..., Any],
    context: TaskContext,
    args: Sequence[Any] | None = None,
    kwargs: dict[str, Any] | None = None,
) -> Sealed | None:
    """The job with these arguments, or else with those in `TaskContext.given`. ``None`` if they
    are the stored ones. Raises `EncodeError`, `MessageTooLarge` and `PayloadUnavailable`."""
    if context.given is None:
        return None
    args = context.given[0] if args is None else args
    kwargs = context.given[1] if kwargs is None else kwargs
    stored = context._stored_arguments()
    with suppress(ValueError, TypeError):  # Arrays, for example, cannot be compared like this.
        if (list(args), kwargs) == stored:
            return None
    call = Call(task, tuple(args), kwargs, NO_OPTIONS)
    return context._runtime.envelope_builder.with_arguments(context.envelope, call)
