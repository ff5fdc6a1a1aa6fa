"""Task and worker loggers, formatters, and the stand-in for standard streams."""

from __future__ import annotations

import contextlib
import logging
import multiprocessing
import sys
import time
from collections.abc import Iterator
from typing import Any, TextIO

from .nodenames import current_process_index as current_process_index
from .redirected_streams import LoggerStream, signal_state
from .term import colored

__all__ = (
    "LOG_LEVELS",
    "ColorFormatter",
    "LoggingProxy",
    "base_logger",
    "get_logger",
    "get_multiprocessing_logger",
    "get_task_logger",
    "in_sighandler",
    "mlevel",
    "reset_multiprocessing_logger",
    "set_in_sighandler",
)

_NAMES = ("CRITICAL", "FATAL", "ERROR", "WARN", "WARNING", "INFO", "DEBUG", "NOTSET")
LOG_LEVELS: dict[Any, Any] = {name: getattr(logging, name) for name in _NAMES}
LOG_LEVELS |= {number: logging.getLevelName(number) for number in set(LOG_LEVELS.values())}

RESERVED_LOGGER_NAMES = {"celery", "celery.task"}


def _silent_logger(name: str) -> logging.Logger:
    """A logger with a null handler, so that it is silent until logging is configured."""
    found = logging.getLogger(name)
    if not found.handlers:
        found.addHandler(logging.NullHandler())
    return found


base_logger = logger = _silent_logger("celery")
task_logger = _silent_logger("celery.task")
worker_logger = _silent_logger("celery.worker")


def set_in_sighandler(value: bool) -> None:
    """Mark whether this thread is inside a signal handler."""
    signal_state.handling = value


@contextlib.contextmanager
def in_sighandler() -> Iterator[None]:
    """Marks the body of a ``with`` as running inside a signal handler."""
    set_in_sighandler(True)
    try:
        yield
    finally:
        set_in_sighandler(False)


def get_logger(name: str | logging.Logger) -> logging.Logger:
    """A logger that is silent until logging is configured."""
    if isinstance(name, logging.Logger):
        return name
    return _silent_logger(name)


def get_task_logger(name: str) -> logging.Logger:
    """The logger for a module of tasks: records carry ``task_name`` and ``task_id``.

    >>> logger = get_task_logger(__name__)

    It is a child of ``celery.task`` whatever its name, so that the worker's task log format applies
    to it. Raises ``RuntimeError`` for Celery's reserved logger names.
    """
    if name in RESERVED_LOGGER_NAMES:
        raise RuntimeError(f"Logger name {name!r} is reserved!")
    found = get_logger(name)
    if not _descends(found, task_logger):
        found.parent = task_logger
    return found


def _descends(child: logging.Logger, ancestor: logging.Logger, max_depth: int = 1000) -> bool:
    current: logging.Logger | None = child
    for _ in range(max_depth):
        if current is None or current is ancestor:
            return current is not None
        current = current.parent
    raise RuntimeError(f"logger {child.name!r} is among its own ancestors")


def logger_isa(l: logging.Logger, p: logging.Logger, max: int = 1000) -> bool:  # noqa: E741  # Celery's parameter name
    """Whether ``p`` is the logger ``l`` or an ancestor. Raises ``RuntimeError`` after ``max``
    levels, which indicates a cycle."""
    return _descends(l, p, max)


def mlevel(level: Any) -> Any:
    """Convert a level name, in any case, to its number. Numbers and ``None`` are unchanged."""
    return LOG_LEVELS[level.upper()] if isinstance(level, str) else level


def iter_open_logger_fds() -> Iterator[Any]:
    """The stream of every handler that has one; a process that detaches must not close them."""
    seen: set[int] = set()
    known = (entry for entry in logging.Logger.manager.loggerDict.values())
    for found in [logging.getLogger(), *known]:
        for handler in getattr(found, "handlers", ()):
            stream = getattr(handler, "stream", None)
            if stream is not None and id(stream) not in seen:
                seen.add(id(stream))
                yield stream


def get_multiprocessing_logger() -> logging.Logger:
    return multiprocessing.get_logger()


def reset_multiprocessing_logger() -> None:
    """Nothing to reset: the standard library's logger is never replaced here."""


def current_process() -> Any:
    return multiprocessing.current_process()


class ColorFormatter(logging.Formatter):
    """Colours whole lines by level. ``use_color=False`` is a plain formatter."""

    COLORS = colored().names
    colors = {  # noqa: RUF012  # a class attribute that subclasses replace
        "DEBUG": COLORS["blue"],
        "WARNING": COLORS["yellow"],
        "ERROR": COLORS["red"],
        "CRITICAL": COLORS["magenta"],
    }
    _last_second = (-1, "")

    def __init__(
        self, fmt: str | None = None, use_color: bool = True, datefmt: str | None = None
    ) -> None:
        super().__init__(fmt, datefmt)
        self.use_color = use_color

    def formatTime(self, record: logging.LogRecord, datefmt: str | None = None) -> str:  # noqa: N802  # logging's name
        """The standard text, with the part before the milliseconds computed once per second."""
        if datefmt or not self.default_msec_format:
            return super().formatTime(record, datefmt)
        second, text = int(record.created), self._last_second
        if text[0] != second:
            moment = self.converter(record.created)
            text = self._last_second = second, time.strftime(self.default_time_format, moment)
        return self.default_msec_format % (text[1], record.msecs)

    def format(self, record: logging.LogRecord) -> str:
        text = super().format(record)
        colorize = self.colors.get(record.levelname) if self.use_color else None
        return text if colorize is None else str(colorize(text))


class LoggingProxy(LoggerStream):
    """A stand-in for ``sys.stdout`` or ``sys.stderr`` that logs what is written to it."""

    def __init__(
        self,
        logger: logging.Logger,
        loglevel: int | str | None = None,
        *,
        replaces: TextIO | None = None,
    ) -> None:
        level = mlevel(loglevel or logger.level or self.loglevel)
        super().__init__(logger, level, replaces or sys.__stderr__)
