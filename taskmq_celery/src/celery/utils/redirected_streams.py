"""Text and binary streams that write to a logger, as stand-ins for stdout and stderr."""

from __future__ import annotations

import codecs
import contextlib
import io
import logging
import sys
import threading
import traceback
from collections.abc import Iterable
from typing import TextIO

__all__ = ("LoggerStream", "signal_state")


class _SignalState(threading.local):
    handling = False
    """Whether this thread is inside a signal handler."""


signal_state = _SignalState()


class LoggerStream(io.TextIOBase):
    """Logs each write as one record.

    `fileno` is that of the real stream, ``replaces``, so output that bypasses Python (a
    subprocess's, for example) is not logged.
    """

    mode = "w"
    name: str | None = None
    closed = False
    encoding = "utf-8"
    errors = "replace"
    line_buffering = write_through = True
    loglevel: int = logging.ERROR

    def __init__(self, logger: logging.Logger, loglevel: int, replaces: TextIO | None) -> None:
        self.logger = logger
        self.loglevel = loglevel
        self.buffer = _BinaryStream(self)
        self._replaces = replaces
        self._thread = threading.local()
        for handler in self.logger.handlers:
            setattr(handler, "handleError", _report_to_stderr)  # noqa: B010  # replaces a method

    def write(self, data: str | bytes) -> int:
        """Log ``data`` unless it is a bare line end. What a log handler prints meanwhile is
        dropped, or it would recurse. A signal handler must not log, and writes to real stderr."""
        if getattr(self._thread, "recurse_protection", False):
            return 0
        if self.closed and not signal_state.handling:
            return 0
        text = data.decode(errors="replace") if isinstance(data, bytes) else data
        if line := text.rstrip("\n"):
            self._thread.recurse_protection = True
            try:
                if signal_state.handling:
                    (sys.__stderr__ or sys.stderr).write(f"{line}\n")
                else:
                    self.logger.log(self.loglevel, "%s", line)
            finally:
                self._thread.recurse_protection = False
        return len(data)

    def writelines(self, sequence: Iterable[str]) -> None:  # type: ignore[override]  # takes str, not bytes
        for part in sequence:
            self.write(part)

    def flush(self) -> None:
        """Nothing is buffered."""

    def close(self) -> None:
        self.closed = True

    def isatty(self) -> bool:
        return False

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        if self._replaces is None:
            raise io.UnsupportedOperation("this process has no standard streams")
        return self._replaces.fileno()

    def detach(self) -> _BinaryStream:  # type: ignore[override]  # the buffer has no `read` or `seek`
        return self.buffer

    def reconfigure(self, **options: object) -> None:
        """Encoding, line ends and buffering are up to the log handlers."""


class _BinaryStream(io.BufferedIOBase):
    """``sys.stdout.buffer``. It decodes UTF-8, also where a write ends inside a character."""

    mode = "wb"
    name = "<redirected>"

    def __init__(self, text: LoggerStream) -> None:
        self._text = text
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")

    def write(self, data: bytes, /) -> int:  # type: ignore[override]  # any buffer works
        content = bytes(memoryview(data))
        self._text.write(self._decoder.decode(content))
        return len(content)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._text.fileno()

    def close(self) -> None:
        """Stay open: a task's ``TextIOWrapper`` closes its buffer, and later tasks need it."""


def _report_to_stderr(record: logging.LogRecord) -> None:
    stream = sys.__stderr__
    if stream is not None and sys.exc_info()[0] is not None:
        with contextlib.suppress(OSError):  # the terminal is closed
            traceback.print_exc(file=stream)
