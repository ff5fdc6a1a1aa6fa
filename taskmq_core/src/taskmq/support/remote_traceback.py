"""Rebuild an exception from its formatted traceback, for log handlers that need ``exc_info``."""

from __future__ import annotations

import re
from collections.abc import Iterator
from types import FrameType, FunctionType, TracebackType

__all__ = ["rebuild_exception"]

FRAME = re.compile(r'^  File "(.+)", line (\d{1,9}), in (.+)$', re.MULTILINE)
HEADING = "Traceback (most recent call last):\n"
MAX_FRAMES = 100


def rebuild_exception(qualified_name: str, message: str, traceback: str) -> Exception:
    """A stand-in with the name, the message and the frames of the last exception in ``traceback``.

    Its class is new, so nothing is imported, and its frames have no variables.
    """
    module, _, name = qualified_name.rpartition(".")
    error: Exception = type(name, (Exception,), {"__module__": module or "builtins"})(message)
    trace = None
    for file, line, function in FRAME.findall(traceback.rpartition(HEADING)[2])[::-1][:MAX_FRAMES]:
        trace = TracebackType(trace, _frame(file, function), -1, int(line))
    return error.with_traceback(trace)


def _frame(file: str, function: str) -> FrameType:
    """The frame of a generator that never starts."""
    code = _placeholder.__code__.replace(co_filename=file, co_name=function)
    frame: FrameType = FunctionType(code, {})().gi_frame
    return frame


def _placeholder() -> Iterator[None]:
    yield
