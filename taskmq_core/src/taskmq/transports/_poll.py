"""``select.poll``, or a substitute where it is missing, as under eventlet and on Windows."""

from __future__ import annotations

import os
import select
from types import BuiltinFunctionType
from typing import Any

__all__ = ["POLLIN", "POLLOUT", "has_system_poll", "new_poll", "read_nowait"]

POLLIN: int = getattr(select, "POLLIN", 1)
POLLOUT: int = getattr(select, "POLLOUT", 4)


def has_system_poll() -> bool:
    """Whether ``select.poll`` is the operating system's."""
    return isinstance(getattr(select, "poll", None), BuiltinFunctionType)


def new_poll() -> select.poll | SelectPoll:
    """A poll object whose wait lets other greenlets run."""
    return select.poll() if hasattr(select, "poll") else SelectPoll()


def read_nowait(descriptor: int, size: int) -> bytes:
    """``os.read`` of a non-blocking file. eventlet's would wait instead of raising."""
    if isinstance(os.read, BuiltinFunctionType):
        return bytes(os.read(descriptor, size))
    buffer = bytearray(size)
    return bytes(buffer[: os.readv(descriptor, [buffer])])


class SelectPoll:
    """The methods of a poll object that the transports use, on ``select.select``."""

    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, file: Any, events: int) -> None:
        self._events[file if isinstance(file, int) else file.fileno()] = events

    modify = register

    def poll(self, milliseconds: float | None = None) -> list[tuple[int, int]]:
        kinds = POLLIN, POLLOUT
        seconds = None if milliseconds is None or milliseconds < 0 else milliseconds / 1000
        # eventlet allows one waiter for each descriptor. Windows cannot duplicate a socket's.
        is_green = not isinstance(select.select, BuiltinFunctionType)
        copies = {os.dup(fd) if is_green else fd: fd for fd in self._events}
        try:
            read, write = ([c for c in copies if self._events[copies[c]] & kind] for kind in kinds)
            ready: tuple[list[int], ...] = select.select(read, write, [], seconds)[:2]
        finally:
            for copy in copies if is_green else ():
                os.close(copy)
        return [(copies[c], kind) for kind, found in zip(kinds, ready, strict=True) for c in found]
