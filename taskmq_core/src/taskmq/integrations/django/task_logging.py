"""The logger of ``django.tasks``, to which Django writes two lines for each job."""

from __future__ import annotations

import logging
from collections.abc import Iterable
from logging.handlers import RotatingFileHandler, TimedRotatingFileHandler, WatchedFileHandler

from django.conf import settings
from django.utils.log import RequireDebugFalse, RequireDebugTrue

from taskmq.base.log_file import LogFileHandler
from taskmq.hooks import WorkerHook
from taskmq.logs import JsonFormatter, PrettyFormatter, SkipPrinted

__all__ = ["TaskLogLevel", "logger", "only_writes_text"]

logger = logging.getLogger("django.tasks")

TEXT_ONLY = frozenset(
    {
        logging.NullHandler,
        logging.StreamHandler,
        logging.FileHandler,
        RotatingFileHandler,
        TimedRotatingFileHandler,
        WatchedFileHandler,
        LogFileHandler,
        logging.Formatter,
        JsonFormatter,
        PrettyFormatter,
        logging.Filter,
        RequireDebugFalse,
        RequireDebugTrue,
        SkipPrinted,
    }
)
"""Any other handler, formatter or filter, even a subclass, may use the ORM or the network."""


def only_writes_text(level: int) -> bool:
    """Whether a record of this level only goes to streams and files, through known code."""
    if logging.getLogRecordFactory() is not logging.LogRecord or not _are_known(logger.filters):
        return False
    current: logging.Logger | None = logger
    while current is not None:
        for each in current.handlers:
            if level >= each.level and not _are_known([each, each.formatter, *each.filters]):
                return False
        current = current.parent if current.propagate else None
    return True


def _are_known(parts: Iterable[object]) -> bool:
    return all(each is None or type(each) in TEXT_ONLY for each in parts)


class TaskLogLevel(WorkerHook):
    """Applies ``--log-level`` to the logger, unless the project has configured where its lines go.

    By default it inherits INFO from the logger ``django``, whatever the root logger's level is.
    """

    def on_logging_configured(self, level: int) -> None:
        if level > logger.getEffectiveLevel() and not _is_configured():
            logger.setLevel(level)


def _is_configured() -> bool:
    if settings.LOGGING_CONFIG != "logging.config.dictConfig" or logger.level or logger.handlers:
        return True
    given = settings.LOGGING or {}
    is_named = not {"", "root", "django", logger.name}.isdisjoint(given.get("loggers", ()))
    return is_named or "root" in given or not only_writes_text(logging.INFO)
