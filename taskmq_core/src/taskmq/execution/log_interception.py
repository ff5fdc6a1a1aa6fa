"""Intercept the log records that running jobs write, to mask and to copy them.

A handler would miss the loggers that do not propagate, and programs replace the root logger's
handlers. So `logging.Logger.callHandlers` is wrapped: it sees each record that has passed its
logger's level and filters.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar

from taskmq.base.first_use import once
from taskmq.tasks.context import TaskContext, active_context, thread_owners

__all__ = ["intercept_records", "listeners"]

Listener = Callable[[TaskContext, logging.LogRecord], None]

OUTCOME_LOGGERS = ("taskmq.jobs", "celery.app.trace")
"""These report how a job ended. The job's record has that, and a result may need redaction."""

listeners: list[Listener] = []
"""Each gets the records of jobs after the handlers, whose filters may remove secrets."""
_is_busy: ContextVar[bool] = ContextVar("taskmq_intercepting", default=False)


@once
def intercept_records() -> None:
    """The wrapper is never removed, because other libraries may have wrapped it in turn."""
    original = logging.Logger.callHandlers

    def call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        context = active_context.get()
        owners = thread_owners() if context is None else [context]
        if not owners or record.name in OUTCOME_LOGGERS or _is_busy.get():
            original(self, record)
            return
        if owners[0]._runtime.front_end.masks_logs:
            _call(_mask, owners[0], record)
        original(self, record)
        if context is None:
            return
        for listener in listeners:
            with suppress(OSError):  # the worker's process is gone
                _call(listener, context, record)

    logging.Logger.callHandlers = call_handlers  # type: ignore[method-assign]  # see the module


def _call(listener: Listener, context: TaskContext, record: logging.LogRecord) -> None:
    token = _is_busy.set(True)  # a redaction hook, a signal handler or a finalizer may log
    try:
        listener(context, record)
    finally:
        _is_busy.reset(token)


def _mask(context: TaskContext, record: logging.LogRecord) -> None:
    from .log_masking import mask_record  # only in workers whose jobs log

    mask_record(record)
