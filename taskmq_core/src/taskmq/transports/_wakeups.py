"""Wake a thread that waits for sockets."""

from __future__ import annotations

import contextlib
import socket
import weakref

__all__ = ["WakeupSocket"]


class WakeupSocket:
    """Ends another thread's wait for events, which watches it.

    A pair of sockets, since Windows cannot wait for a pipe. Ringing a closed one does nothing.
    """

    def __init__(self) -> None:
        self._listening, self._ringing = socket.socketpair()
        self._listening.setblocking(False)
        self._ringing.setblocking(False)
        for end in (self._listening, self._ringing):  # a listener may be dropped without a close
            weakref.finalize(self, end.close).atexit = False

    def fileno(self) -> int:
        return self._listening.fileno()

    def wake(self) -> None:
        with contextlib.suppress(OSError):
            self._ringing.send(b"!")

    def drain(self) -> None:
        with contextlib.suppress(OSError):
            self._listening.recv(4096)

    def close(self) -> None:
        self._listening.close()
        self._ringing.close()
