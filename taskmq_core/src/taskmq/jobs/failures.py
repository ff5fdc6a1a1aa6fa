"""Convert exceptions to stored text. Nothing in a stored failure is ever imported or called."""

from __future__ import annotations

import traceback

from taskmq.base.text import storable
from taskmq.records import Failure

__all__ = ["MAX_ARGUMENTS", "MAX_MESSAGE", "describe", "forget_frames", "text_of", "type_of"]

MAX_TRACEBACK = 64 * 1024
MAX_MESSAGE = 16 * 1024
MAX_ARGUMENT = 1000
MAX_ARGUMENTS = 100
CALLERS = "taskmq.execution.callers"


def describe(error: BaseException) -> Failure:
    """Convert a caught exception to a `Failure`. Its text is valid Unicode of limited size, so
    every store accepts it."""
    return Failure(
        type=type_of(error),
        message=storable(text_of(error), MAX_MESSAGE),
        traceback=storable(_traceback(error), MAX_TRACEBACK),
        args=_reprs(error),
    )


def type_of(error: BaseException) -> str:
    """The qualified name of an exception's class."""
    kind = type(error)
    return storable(f"{kind.__module__}.{kind.__qualname__}", MAX_ARGUMENT)


def forget_frames(error: BaseException) -> None:
    """Clear the tracebacks of a handled exception and its causes.

    A task that keeps its error in a local variable creates a reference cycle, so its locals stay in
    memory until the next garbage collection. The frames themselves are not cleared, because one may
    belong to a live coroutine.
    """
    left, seen = [error], {id(error)}
    while left:
        each = left.pop()
        BaseException.with_traceback(each, None)  # also of a frozen dataclass
        behind = (each.__cause__, each.__context__, *_members(each))
        for other in behind:
            if isinstance(other, BaseException) and id(other) not in seen:
                seen.add(id(other))
                left.append(other)


def _members(error: BaseException) -> tuple[object, ...]:
    """The members of an exception group. Other classes may use that attribute differently."""
    try:
        return tuple(getattr(error, "exceptions", ()))
    except Exception:
        return ()


def text_of(value: object) -> str:
    """``str(value)``, or a placeholder if that raises."""
    try:
        return str.__str__(str(value))  # converts a subclass of str to a plain str
    except Exception as problem:
        return f"<no text: str() raised {type(problem).__name__}>"


def _traceback(error: BaseException) -> str:
    frames = error.__traceback__
    # Omit the frame that caught the exception, and those between it and the task.
    inner = (frames.tb_next if frames else None) or frames
    while inner and inner.tb_next and inner.tb_frame.f_globals.get("__name__") == CALLERS:
        inner = inner.tb_next
    try:
        return "".join(traceback.format_exception(type(error), error, inner))
    except Exception:  # reading an attribute of the exception failed
        return "".join(traceback.format_tb(inner))


def _reprs(error: BaseException) -> tuple[str, ...]:
    try:
        return tuple(storable(repr(value), MAX_ARGUMENT) for value in error.args[:MAX_ARGUMENTS])
    except Exception:
        return ()  # a user's __repr__ failed; keep only the message
