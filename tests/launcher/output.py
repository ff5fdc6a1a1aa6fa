"""Collect what a process writes to a pipe."""

import contextlib
import os
import select
import threading


class Output:
    """Give `writer` to the process and close it. ``log`` is a file that gets a copy."""

    def __init__(self, log=None):
        self._log = log.open("ab", buffering=0) if log else None  # its folder may be removed first
        self._reader, self.writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._data = bytearray()
        self._position = 0
        self._has_ended = False
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._follow, name="output", daemon=True)
        self._thread.start()

    @property
    def text(self):
        """Everything written so far, also if the thread has not seen it yet."""
        with self._changed:
            self._drain()
            return self._data.decode(errors="replace")

    def next_line(self, timeout):
        """The next unread line, or ``None`` at the end of the output or of the timeout."""

        def line_end():
            found = self._data.find(b"\n", self._position) + 1
            return found or (len(self._data) if self._has_ended else 0)

        with self._changed:
            self._changed.wait_for(lambda: line_end() or self._has_ended, timeout)
            line = self._data[self._position : line_end()]
            self._position += len(line)
        return line.decode(errors="replace").rstrip("\r\n") if line else None

    def wait_for_end(self, timeout):
        """Whether every process has closed the pipe in time."""
        self._thread.join(timeout)
        return self._has_ended

    def _follow(self):
        poller = select.poll()
        poller.register(self._reader, select.POLLIN)
        while not self._has_ended:
            poller.poll()
            with self._changed:
                self._drain()
        os.close(self._reader)
        if self._log:
            self._log.close()

    def _drain(self):
        """One read takes all that a pipe can hold."""
        if self._has_ended:
            return
        with contextlib.suppress(BlockingIOError):
            data = os.read(self._reader, 1 << 16)
            self._data += data
            self._has_ended = not data
            self._changed.notify_all()
            if self._log:
                self._log.write(data)
