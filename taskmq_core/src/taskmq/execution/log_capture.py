"""Copy the log records that running jobs write."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Mapping
from contextlib import suppress

from taskmq.base.text import storable
from taskmq.tasks.context import TaskContext
from taskmq.transport import Delivery
from taskmq.transport.documents.job_logs import LINE_OVERHEAD, LogLine

from .log_interception import intercept_records, listeners

__all__ = ["LogCapture"]

MAX_LINE_BYTES = 16 * 1024

_formatter = logging.Formatter()


class LogCapture:
    """Passes the records of the jobs in ``running`` to ``keep``, in the thread that logs them.

    ``limit`` is the size of a job's log in bytes.
    """

    def __init__(
        self,
        running: Mapping[str, TaskContext],
        keep: Callable[[Delivery, LogLine], None],
        limit: int,
    ) -> None:
        self._running, self._keep = running, keep
        self._line_bytes = max(2, min(limit // 2 - LINE_OVERHEAD, MAX_LINE_BYTES))
        self._pid = os.getpid()

    def start(self) -> None:
        intercept_records()
        listeners.append(self.offer)

    def stop(self) -> None:
        with suppress(ValueError):
            listeners.remove(self.offer)

    def offer(self, context: TaskContext, record: logging.LogRecord) -> None:
        job = self._running.get(context.id)
        if job is None or os.getpid() != self._pid:  # a task's own fork shares our sockets
            return
        text = _shortened(_text_of(record, context), self._line_bytes)
        self._keep(job.delivery, LogLine(record.created, job.attempt, record.levelname, text))


def _text_of(record: logging.LogRecord, context: TaskContext) -> str:
    """The message, the fields of ``ctx.log``, and the traceback."""
    try:
        fields = record.__dict__.get("taskmq") or {}
        own = _details(context.log.fields) if fields else []
        text = record.getMessage() + "".join(each for each in _details(fields) if each not in own)
        trace = record.exc_text or (record.exc_info and _formatter.formatException(record.exc_info))
    except Exception as error:  # an argument's ``__str__`` can raise anything
        if isinstance(error, type(context._runtime.front_end.soft_limit_error(""))):
            raise
        return f"(this record cannot be formatted: {type(error).__name__})"
    return f"{text}\n{trace}" if trace else text


def _details(fields: Mapping[str, object]) -> list[str]:
    return [f"  {name}={value}" for name, value in fields.items()]


def _shortened(text: str, limit: int) -> str:
    """``text`` without its middle, if it has more than ``limit`` bytes."""
    data = storable(text, limit).encode()
    if len(data) > limit:
        data = data[: limit // 2] + " … ".encode() + data[-(limit // 2) :]
    return data.decode(errors="ignore")
