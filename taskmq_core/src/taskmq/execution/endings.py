"""Apply the endings that a task has asked for, but has not raised or returned. See ADR 76."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskmq.call import Extension, Replacement
from taskmq.errors import ControlSignal, RejectJob, RetryJob, SoftTimeLimit, TaskmqError

if TYPE_CHECKING:
    from taskmq.tasks.context import TaskContext

__all__ = ["caught_retry", "caught_timeout", "raise_pending_signal", "resolve_ending", "signal_in"]


def raise_pending_signal(context: TaskContext) -> None:
    """Raise the last control signal that the task has created, or the error of its timeout."""
    for ending, _ in reversed(context.endings):
        if isinstance(ending, BaseException):
            raise ending


def caught_retry(context: TaskContext) -> RetryJob | None:
    """The last retry that ``except Exception`` can catch, as Celery's. Celery has sent it by then,
    so it takes effect even if the handler raises another error."""
    retries = (each for each, _ in reversed(context.endings) if isinstance(each, RetryJob))
    return next((each for each in retries if isinstance(each, Exception)), None)


def caught_timeout(context: TaskContext, error: Exception) -> Exception:
    """The final timeout that has interrupted the run, if ``error`` has replaced it during a
    teardown. Otherwise ``error``."""
    timeouts = (each for each, _ in context.endings if isinstance(each, SoftTimeLimit))
    return error if isinstance(error, SoftTimeLimit) else next(timeouts, error)


def resolve_ending(context: TaskContext, result: object) -> object:
    """The value that a task has meant to return. Raises its control signal, or `RejectJob` if its
    endings contradict each other."""
    try:
        raise_pending_signal(context)
        endings = [ending for ending, _ in context.endings]
        extensions = [each for each in endings if isinstance(each, Extension)]
        replacements = [each for each in endings if isinstance(each, Replacement)]
        if isinstance(result, Replacement):
            replacements = [result]
        if not replacements:
            return _merged(context, extensions, result) if extensions else result
        if extensions or len(replacements) > 1:
            problem = (
                f"{context.task} has called ctx.replace() together with another ctx.replace() or "
                "ctx.extend(). A job has one replacement: put all the calls in it, as in "
                "ctx.replace(group(...))"
            )
            raise RejectJob("conflicting_endings", error=TaskmqError(problem))
        return replacements[0]
    finally:
        context.endings.clear()  # a raised signal refers to the context through its frames


def _merged(context: TaskContext, extensions: Sequence[Extension], result: object) -> Extension:
    """One extension with the calls of all. A returned value takes precedence over ``result=``."""
    if isinstance(result, Extension):
        extensions = [*(each for each in extensions if each is not result), result]
        result = None
    if result is None:
        result = next((e.result for e in reversed(extensions) if e.result is not None), None)
    pending = context._runtime.middleware.pending([x for each in extensions for x in each.calls])
    merged = {each.pending for each in extensions}
    context.pending_submits = (*(p for p in context.pending_submits if p not in merged), pending)
    return Extension(pending.calls, result, pending)


def signal_in(error: BaseException) -> BaseException:
    """The first signal of an exception group that holds only control signals, as a task group
    raises it. Otherwise the error itself."""
    if isinstance(error, Exception):  # a group with a signal in it is only a BaseException
        return error
    members = [signal_in(each) for each in getattr(error, "exceptions", ())]
    is_all_signals = members and all(isinstance(each, ControlSignal) for each in members)
    return members[0] if is_all_signals else error
