"""Rebuild an exception from its formatted traceback, for log handlers that need ``exc_info``."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from functools import lru_cache
from types import FrameType, FunctionType, ModuleType, TracebackType

from .exception_classes import stand_in_class

__all__ = ["rebuild_exception"]

FRAME = re.compile(r'^(?:  \| )?  File "(.+)", line (\d{1,9}), in (.+)$', re.MULTILINE)
LINK = re.compile(
    r"\n\n(The above exception was the direct cause|During handling of the above exception).*\n\n"
)
SUMMARY = re.compile(r"^(?:  \| )?([\w.<>]+)(?:: (.*))?$", re.MULTILINE)
"""The line with an exception's name and message."""
GROUP_MEMBERS = "\n  +-+"
MAX_FRAMES = 100
MAX_CAUSES = 10


def rebuild_exception(qualified_name: str, message: str, traceback: str) -> Exception:
    """A stand-in with the name, the message, the frames and the causes in ``traceback``.

    Its class is new, so nothing is imported, and its frames have no variables. The members of an
    exception group become a note.
    """
    *earlier, last = LINK.split(traceback)
    error = effect = _exception(qualified_name, message, last)
    for text, link in list(zip(earlier[::2], earlier[1::2], strict=True))[::-1][:MAX_CAUSES]:
        summary = SUMMARY.search(text)
        if summary is None:
            break
        cause = _exception(summary[1], summary[2] or "", text)
        if link.startswith("During"):
            effect.__context__ = cause
        else:
            effect.__cause__ = cause
        effect = cause
    return error


def _exception(qualified_name: str, message: str, text: str) -> Exception:
    error = stand_in_class(qualified_name)(message)
    own, mark, members = text.partition(GROUP_MEMBERS)
    if members:
        vars(error)["__notes__"] = [(mark + members).strip("\n")]
    summary = SUMMARY.search(own)  # The message may quote another traceback.
    frames = FRAME.findall(own, 0, summary.start() if summary else len(own))
    trace = None
    for file, line, function in frames[::-1][:MAX_FRAMES]:
        trace = TracebackType(trace, _frame(file, function), -1, int(line))
    return error.with_traceback(trace)


def _frame(file: str, function: str) -> FrameType:
    """The frame of a generator that never starts. Sentry needs its module to show the source."""
    file = file.replace("\0", "?")  # tracers pass the name to the file system
    code = _placeholder.__code__.replace(co_filename=file, co_name=function)
    frame: FrameType = FunctionType(code, {"__name__": _module_name(file)})().gi_frame
    return frame


@lru_cache(maxsize=1024)
def _module_name(file: str) -> str:
    for name, module in sys.modules.copy().items():
        if type(module) is ModuleType and vars(module).get("__file__") == file:
            return name
    return ""


def _placeholder() -> Iterator[None]:
    yield
