"""Mask the log records of running jobs, before any handler gets them."""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from types import TracebackType

from taskmq.admin.masking.output import MaskedJob, mask, mask_named
from taskmq.base.introspection.remote_traceback import rebuild_exception
from taskmq.errors import Interrupted
from taskmq.jobs.failures import text_of, type_of
from taskmq.logs import JOB_FIELDS

from .run_secrets import running_jobs

__all__ = ["mask_record"]

NOT_EXTRA = frozenset(vars(logging.LogRecord("", 0, "", 0, "", (), None))) | {"taskmq"}
DATA = (str, bytes, int, dict, list, tuple, set, frozenset, BaseException)
"""Printing another object, such as a query set, may have effects."""
DJANGO_STATUS = ("django.tasks", "Task id=%s path=%s state=%s")
"""Django logs this twice for each job. It quotes no argument, and finding a job's secrets costs
more than running a short task."""

_formatter = logging.Formatter()


def mask_record(record: logging.LogRecord) -> None:
    """Change the parts of a record that have a secret, and no others."""
    jobs, attributes = running_jobs(), vars(record)
    if isinstance(record.msg, dict) and not record.args:  # structured, for the program's formatter
        record.msg = _masked_fields(record.msg, jobs)
    elif (record.name, record.msg) != DJANGO_STATUS:
        _mask_message(record, jobs)
    for name in attributes.keys() - NOT_EXTRA:
        if isinstance(attributes[name], DATA):
            attributes[name] = mask_named(name, attributes[name], jobs)
    if isinstance(fields := attributes.get("taskmq"), dict):
        attributes["taskmq"] = {
            name: value if name in JOB_FIELDS else mask_named(name, value, jobs)
            for name, value in fields.items()
        }
    if record.exc_info and (error := record.exc_info[1]) is not None:
        trace = record.exc_text or _formatter.formatException(record.exc_info)
        if (shown := str(mask(trace, jobs, "traceback"))) != trace:
            record.exc_info, record.exc_text = _stand_in(error, shown, jobs), shown


def _stand_in(
    error: BaseException, trace: str, jobs: Sequence[MaskedJob]
) -> tuple[type[Exception], Exception, TracebackType | None]:
    stand_in = rebuild_exception(type_of(error), str(mask(text_of(error), jobs, "error")), trace)
    return type(stand_in), stand_in, stand_in.__traceback__


def _masked_fields(fields: dict[str, object], jobs: Sequence[MaskedJob]) -> object:
    """structlog's formatter needs a dict, and renders its ``exc_info`` after the masking."""
    masked, error = mask(fields, jobs), fields.get("exc_info")
    if isinstance(masked, str):  # one field cannot be masked
        masked = {name: mask_named(name, value, jobs) for name, value in fields.items()}
    if isinstance(error, tuple) and len(error) == 3:
        error = error[1]
    elif isinstance(error, int) and error:
        error = sys.exc_info()[1]
    if isinstance(error, BaseException):
        trace = _formatter.formatException((type(error), error, error.__traceback__))
        if (shown := str(mask(trace, jobs, "traceback"))) != trace:
            return {**masked, "exc_info": _stand_in(error, shown, jobs)}
    return masked


def _mask_message(record: logging.LogRecord, jobs: Sequence[MaskedJob]) -> None:
    """Handlers read ``args`` and group by the template, so both stay if they give the same text."""
    message = _message_of(record)
    if (masked := mask(message, jobs, "log")) is message:
        return
    parts = copy(record)
    record.msg, record.args = masked, ()
    if parts.args:
        parts.msg = mask(parts.msg, jobs)
        if isinstance(parts.args, Mapping):
            parts.args = {name: _argument(each, jobs) for name, each in parts.args.items()}
        elif isinstance(parts.args, tuple):
            parts.args = tuple(_argument(each, jobs) for each in parts.args)
        if _message_of(parts) == masked:
            record.msg, record.args = parts.msg, parts.args


def _argument(value: object, jobs: Sequence[MaskedJob]) -> object:
    masked = mask(value, jobs)
    if isinstance(value, DATA):
        return masked
    shown = mask(text := text_of(value), jobs)
    if masked is value:
        return value if shown is text else shown
    return _Printed(shown, str(masked))


@dataclass(frozen=True, repr=False)
class _Printed:
    """Stands for an object, such as a URL, in ``%s`` and ``%r``."""

    text: str
    quoted: str

    def __str__(self) -> str:
        return self.text

    def __repr__(self) -> str:
        return self.quoted


def _message_of(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except Interrupted:
        raise
    except Exception:  # the handler would print both with its error
        return f"{text_of(record.msg)} {text_of(record.args)}"
