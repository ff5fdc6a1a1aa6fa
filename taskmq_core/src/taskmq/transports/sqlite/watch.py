"""Watch a file for changes: inotify on Linux, kqueue on macOS and the BSDs.

A `Source` has a file descriptor to poll, which becomes readable with a change. What changed does
not matter: the listener asks the database.
"""

from __future__ import annotations

import ctypes
import os
import select
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from taskmq.transports._poll import read_nowait

__all__ = ["OpenSource", "Source", "open_source"]


class Source(Protocol):
    """Notices changes of one file."""

    def fileno(self) -> int: ...

    def drain(self) -> bool:
        """Discard pending changes. Returns whether there were any."""

    def is_current(self) -> bool:
        """Whether the path still refers to the watched file."""

    def close(self) -> None: ...


OpenSource = Callable[[Path], Source | None]
"""Watches a file; ``None`` where that is impossible, or there is no such file (yet)."""

IN_MODIFY, IN_ATTRIB, IN_DELETE_SELF, IN_MOVE_SELF = 0x2, 0x4, 0x400, 0x800


def open_source(path: Path) -> Source | None:
    """The source for this system. See `OpenSource`."""
    try:
        return _open(path)
    except OSError:
        return None


class InotifySource:
    """inotify(7), which the standard library does not wrap. Raises ``OSError``."""

    def __init__(self, path: Path) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._path = os.fsencode(path)
        self._fd = int(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        if self._fd < 0:
            raise OSError(ctypes.get_errno(), "inotify_init1")
        self._watch = self._add_watch()
        if self._watch < 0:
            error = ctypes.get_errno()
            os.close(self._fd)
            raise OSError(error, "inotify_add_watch")

    def _add_watch(self) -> int:
        # ATTRIB: the file was unlinked while others have it open.
        mask = IN_MODIFY | IN_ATTRIB | IN_DELETE_SELF | IN_MOVE_SELF
        return int(self._libc.inotify_add_watch(self._fd, self._path, mask))

    def fileno(self) -> int:
        return self._fd

    def drain(self) -> bool:
        try:
            return bool(read_nowait(self._fd, 65536))
        except BlockingIOError:
            return False

    def is_current(self) -> bool:
        # A new file often gets the inode number of the deleted one, but never its watch.
        return self._add_watch() == self._watch

    def close(self) -> None:
        os.close(self._fd)


if sys.platform == "linux":

    def _open(path: Path) -> Source | None:
        path.stat()  # cheaper than closing an inotify instance, if there is no file
        return InotifySource(path)

else:  # pragma: no cover  # covered where it can run

    def _open(path: Path) -> Source | None:
        return KqueueSource(path) if hasattr(select, "kqueue") else None

    class KqueueSource:
        """kqueue(2) on an open file."""

        def __init__(self, path: Path) -> None:
            self._path = path
            self._file = os.open(path, getattr(os, "O_EVTONLY", os.O_RDONLY) | os.O_CLOEXEC)
            self._queue = select.kqueue()
            changes = (
                select.KQ_NOTE_WRITE
                | select.KQ_NOTE_EXTEND
                | select.KQ_NOTE_DELETE
                | select.KQ_NOTE_RENAME
            )
            event = select.kevent(
                self._file,
                filter=select.KQ_FILTER_VNODE,
                flags=select.KQ_EV_ADD | select.KQ_EV_CLEAR,
                fflags=changes,
            )
            self._queue.control([event], 0, 0)

        def fileno(self) -> int:
            return self._queue.fileno()

        def drain(self) -> bool:
            return bool(self._queue.control(None, 8, 0))

        def is_current(self) -> bool:
            try:
                return os.path.samestat(self._path.stat(), os.fstat(self._file))
            except OSError:
                return False

        def close(self) -> None:
            self._queue.close()
            os.close(self._file)
