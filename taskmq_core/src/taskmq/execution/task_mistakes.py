"""Warn of mistakes that show in how a task's run ends."""

from __future__ import annotations

import traceback
from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskmq.call import Extension, Replacement
from taskmq.errors import ControlSignal, RetryJob
from taskmq.model.deliveries import ReleaseInPlace
from taskmq.support.celery_words import advice
from taskmq.support.warn_once import warn_once

if TYPE_CHECKING:
    from taskmq.context import TaskContext

__all__ = ["warn_of_called_policy", "warn_of_unused_ending"]

NOT_CALLABLE = ("'NoneType' object is not callable", "'Retry' object is not callable")


def warn_of_unused_ending(context: TaskContext, used: Sequence[object]) -> None:
    """Warn if a task has returned without raising its signal or returning its replacement.
    ``used`` are the returned values that take effect."""
    ending, context.intended_ending = context.intended_ending, None
    if any(each is ending or isinstance(each, (Replacement, Extension)) for each in used):
        return
    if isinstance(ending, ControlSignal):
        if ending.__traceback__ is not None or isinstance(ending, ReleaseInPlace):
            return
        verb = "raise"
        call = "ctx.retry" if type(ending) is RetryJob else type(ending).__name__
    else:
        verb, call = "return", "ctx.replace" if isinstance(ending, Replacement) else "ctx.extend"
    warn_once(
        call,
        context.task,
        f"task {context.task} called {call}() without `{verb}`, so it had no effect on job "
        f"{context.id}: write `{verb} {call}(...)`",
    )


def warn_of_called_policy(task: str, error: TypeError) -> None:
    """Warn if the error may come from ``self.retry()``, which calls the task's retry policy."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    if not frames or "retry" not in frames[-1].f_code.co_names:
        return
    if any(error.args == (text,) for text in NOT_CALLABLE):
        warn_once("self.retry", task, f"task {task} failed: {error}{advice('task', 'retry()')}")
