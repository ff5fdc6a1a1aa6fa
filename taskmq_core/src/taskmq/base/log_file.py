"""The log file of a worker or a scheduler."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable
from logging.handlers import WatchedFileHandler

from taskmq.errors import ConfigError

__all__ = ["LogFileHandler", "for_process"]


def for_process(template: str, child_index: int | None = None) -> str:
    """Fill in ``%i`` (0 in the worker, from 1 in its children), ``%I`` (``-1`` and so on, empty in
    the worker) and ``%%``."""
    number = 0 if child_index is None else child_index + 1
    values = {"i": str(number), "I": f"-{number}" if number else "", "%": "%"}
    return re.sub("%([iI%])", lambda found: values[found[1]], template)


class LogFileHandler(WatchedFileHandler):
    """Appends to this process's file, and reopens it after a rotation. Raises `ConfigError`."""

    def __init__(self, template: str, child_index: Callable[[], int | None]) -> None:
        self._template, self._child_index = template, child_index
        try:
            super().__init__(for_process(template), encoding="utf-8", errors="backslashreplace")
        except OSError as error:
            raise ConfigError(
                f"--logfile: cannot open {error.filename}: {error.strerror}"
            ) from None

    def emit(self, record: logging.LogRecord) -> None:
        self.baseFilename = for_process(self._template, self._child_index())
        try:
            if self.stream is None:  # the last attempt to open it has failed
                self.stream = self._open()
            super().emit(record)
        except OSError:  # a missing folder must not fail the job that logs
            self.handleError(record)
