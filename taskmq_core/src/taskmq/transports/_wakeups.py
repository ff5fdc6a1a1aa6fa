"""Wake a thread that waits for sockets."""

from __future__ import annotations

import contextlib
import socket
import weakref

__all__ = ["WakeupSocket"]


class WakeupSocket:
    """A socket that another thread polls, so that `wake` ends its wait.

    It is a socket pair, since Windows cannot poll a pipe. Waking a closed one does nothing.
    """

    def __init__(self) -> None:
        self._receiving, self._sending = socket.socketpair()
        self._receiving.setblocking(False)
        self._sending.setblocking(False)
        for end in (self._receiving, self._sending):  # a listener may be dropped without a close
            weakref.finalize(self, end.close).atexit = False

    def fileno(self) -> int:
        return self._receiving.fileno()

    def wake(self) -> None:
        with contextlib.suppress(OSError):
            self._sending.send(b"!")

    def drain(self) -> None:
        with contextlib.suppress(OSError):
            self._receiving.recv(4096)

    def close(self) -> None:
        self._receiving.close()
        self._sending.close()
