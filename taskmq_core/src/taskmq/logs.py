"""Format a worker's log as JSON or for a terminal.

Every JSON line has the fields ``ts``, ``level``, ``event``, ``job_id``, ``task``, ``attempt``,
``worker``, ``queue`` and ``msg`` (null if not applicable), then the fields of ``ctx.log.info("…",
to=to)``, and ``exc`` for a traceback.

The command line calls `configure`. A program with its own logging setup can use the formatters
directly. With any other formatter, a job's message starts with ``task[job id]``.
"""

from __future__ import annotations

import datetime
import json
import logging
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import IO, Any, ClassVar, Literal

import msgspec

from .base.introspection.overrides import loop_safe
from .base.task_warnings import FirstWarnings
from .base.text import printable, printable_line
from .events import (
    Emitter,
    Event,
    JobDeferred,
    JobDelegated,
    JobDropped,
    JobFailed,
    JobStarted,
    JobSubmitted,
    JobSucceeded,
    SelectiveSink,
)
from .hooks import WorkerHook, call_hooks

__all__ = ["LEVELS", "JsonFormatter", "LogSink", "PrettyFormatter", "configure", "log_jobs"]

LEVELS = ("debug", "info", "warning", "error", "critical")
STOPPED = ("malformed", "revoked", "lease_lost")
JOB_FIELDS = ("job_id", "task", "attempt", "worker", "queue")
COLORS = {"DEBUG": "2", "INFO": "32", "WARNING": "33", "ERROR": "31", "CRITICAL": "31;1"}

logger = logging.getLogger("taskmq.jobs")


@dataclass(frozen=True)
class LogFile:
    """An absolute path, in which ``%i`` and ``%I`` stand for the number of a child process."""

    template: str
    child_index: Callable[[], int | None]
    current: ClassVar[LogFile | None] = None
    """The file that `configure` was given in this process."""

    def handler(self) -> logging.Handler:
        """A new handler for the file. Raises `ConfigError`."""
        from .base.log_file import LogFileHandler  # logging.handlers is slow to import

        return LogFileHandler(self.template, self.child_index)


def configure(
    level: str | int = "info",
    *,
    format: Literal["json", "pretty"] = "pretty",
    stream: IO[str],
    color: bool = False,
    hooks: Sequence[WorkerHook] = (),
    file: LogFile | None = None,
) -> bool:
    """Write log records to ``stream``, and return whether ``format`` applies.

    If the root logger already has a handler, only the level of the engine's loggers is set. If one
    of the ``hooks`` configures logging, not even that. A ``file`` takes the place of ``stream``,
    and is also written if the root logger has a handler.
    """
    LogFile.current = file
    root = logging.getLogger()
    number = level if isinstance(level, int) else logging.getLevelName(level.upper())
    by_hooks = [hook.configure_logging(number) for hook in hooks]
    for name in list(root.manager.loggerDict):
        if name.partition(".")[0] == "taskmq":  # dictConfig disables the loggers that exist
            logging.getLogger(name).disabled = False
    if not any(by_hooks):
        is_json = format == "json"
        if file is not None:
            to_file = file.handler()
            to_file.setFormatter(JsonFormatter() if is_json else PrettyFormatter(date=True))
            root.addHandler(to_file)
            root.setLevel(number)
        elif not root.handlers:
            handler = logging.StreamHandler(stream)
            handler.setFormatter(JsonFormatter() if is_json else PrettyFormatter(color=color))
            handler.addFilter(SkipPrinted(handler))
            root.addHandler(handler)
            root.setLevel(number)
        logging.getLogger("taskmq").setLevel(number)
        call_hooks(hooks, lambda hook: hook.on_logging_configured(number))
    kind = JsonFormatter if format == "json" else PrettyFormatter
    return any(isinstance(handler.formatter, kind) for handler in _handlers_of(logger))


def _handlers_of(start: logging.Logger) -> Iterator[logging.Handler]:
    """The handlers that get a logger's records."""
    current: logging.Logger | None = start
    while current is not None:
        yield from current.handlers
        current = current.parent if current.propagate else None


class SkipPrinted:
    """A filter of ``own``. It drops what a handler of the program writes to the console too."""

    def __init__(self, own: logging.Handler) -> None:
        self._own = own

    def filter(self, record: logging.LogRecord) -> bool:
        return not any(
            handler is not self._own
            and isinstance(handler, logging.StreamHandler)
            and handler.stream in (sys.stdout, sys.stderr)
            and record.levelno >= handler.level
            and handler.filter(record)
            for handler in _handlers_of(logging.getLogger(record.name))
        )


def log_jobs(emitter: Emitter) -> None:
    """Add a `LogSink`, unless there is one."""
    if not any(isinstance(sink, LogSink) for sink in emitter.sinks):
        emitter.add(LogSink())


class JsonFormatter(logging.Formatter):
    """One JSON object a line; see the module's text for its fields."""

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, Any] = dict(record.__dict__.get("taskmq") or {})
        line: dict[str, Any] = {
            "ts": timestamp(record.created),
            "level": record.levelname.lower(),
            "event": fields.pop("event", record.name),
        }
        line |= {name: fields.pop(name, None) for name in JOB_FIELDS}
        line["msg"] = _message_of(record)
        for name, value in fields.items():
            line[f"{name}_" if name in line else name] = value
        if record.exc_info and record.name != logger.name:  # a job's traceback is a field
            line["exc"] = self.formatException(record.exc_info)
        return _without_credentials(_as_json(line))


class PrettyFormatter(logging.Formatter):
    """``12:03:44.120 INFO  shop.pay  succeeded in 0.012 s  job_id=01HF7…``"""

    def __init__(self, *, color: bool = False, date: bool = False) -> None:
        super().__init__()
        self._color = color
        self._time_format = "%Y-%m-%d %H:%M:%S.%f" if date else "%H:%M:%S.%f"

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, Any] = dict(record.__dict__.get("taskmq") or {})
        trace = str(fields.pop("exc", ""))
        for name in ("event", "worker", "queue"):
            fields.pop(name, None)
        if fields.get("attempt") == 1:
            del fields["attempt"]
        subject = fields.pop("task", None) or record.name.removeprefix("taskmq.")
        at = datetime.datetime.fromtimestamp(record.created).strftime(self._time_format)[:-3]
        details = "".join(f"  {name}={value}" for name, value in fields.items())
        level = self._colorize(f"{record.levelname:<7}", COLORS.get(record.levelname, "0"))
        text = f"{at} {level} {self._colorize(subject, '1')}  {_indented(_message_of(record))}"
        text += self._colorize(details, "2")
        if record.exc_info and record.name != logger.name:
            trace = self.formatException(record.exc_info)
        return _without_credentials(f"{text}\n{printable(trace.rstrip())}" if trace else text)

    def _colorize(self, text: str, code: str) -> str:
        text = printable_line(text)
        return f"\x1b[{code}m{text}\x1b[0m" if self._color and text else text


def _without_credentials(line: str) -> str:
    """Mask the URLs of any record. Those that a job has written are already masked."""
    if "://" not in line:
        return line
    from .admin.masking.names import SecretNames  # most lines have no URL
    from .admin.masking.secrets import Secrets

    return Secrets((), SecretNames()).mask(line)


def _message_of(record: logging.LogRecord) -> str:
    """The message without the task and the job, which these formatters show as fields."""
    return str(record.__dict__.get("taskmq_message") or record.getMessage())


def _indented(message: str) -> str:
    """Indent continuation lines so that they cannot be mistaken for records."""
    return printable(message).replace("\n", "\n    ")


class LogSink(SelectiveSink):
    """An event sink that writes what happens to jobs into the log ``taskmq.jobs``.

    A success is an INFO, an attempt that will be repeated and a task's first parked job a WARNING,
    a dead letter an ERROR with the traceback. An error in the task's ``throws`` is an INFO.
    """

    @cached_property  # a subclass need not call `__init__`
    def __parked(self) -> FirstWarnings:
        return FirstWarnings()

    def wants_successes(self) -> bool:
        # A subclass may do more with an event than log it.
        return logger.isEnabledFor(logging.INFO) or type(self) is not LogSink

    @loop_safe  # it logs a submit only at DEBUG
    def handle(self, events: Sequence[Event]) -> None:
        for event in events:
            level, message = describe_event(event)
            if isinstance(event, JobDeferred) and event.parked:
                level = self.__parked.level(event.task, event.reason, event.at)
            if level and logger.isEnabledFor(level):
                fields = msgspec.structs.asdict(event)
                about = {name: fields[name] for name in JOB_FIELDS if name in fields}
                about["event"] = type(event).__struct_config__.tag
                if level == logging.ERROR:
                    about["exc"] = fields["traceback"]
                logger.handle(_job_record(event, level, message, about))


def _job_record(event: Event, level: int, message: str, about: dict[str, Any]) -> logging.LogRecord:
    arguments = (about["task"], about["job_id"], printable(message))
    extra = {"taskmq": about, "taskmq_message": message}
    record = logger.makeRecord(
        logger.name, level, __file__, 0, "%s[%s] %s", arguments, None, extra=extra
    )
    if isinstance(event, JobFailed) and level > logging.INFO:
        from .base.introspection.remote_traceback import rebuild_exception  # rarely needed

        error = rebuild_exception(event.error_type, event.error, event.traceback)
        record.exc_info = type(error), error, error.__traceback__
        record.exc_text = printable(event.traceback.rstrip())  # with the causes
    return record


def describe_event(event: Event) -> tuple[int, str]:
    """The log level and message of an event; level 0 if it is not logged here."""
    if isinstance(event, JobSucceeded):
        return logging.INFO, f"succeeded in {event.runtime:.3f} s"
    if isinstance(event, JobFailed):
        error = f"{event.error_type}: {event.error}" if event.error else event.error_type
        if event.expected and not event.will_retry:
            return logging.INFO, f"failed with an expected error: {error}"
        if event.will_retry:
            return logging.WARNING, f"failed, will run again: {error}"
        return logging.ERROR, f"failed permanently: {error}"
    if isinstance(event, JobDeferred):
        if event.parked:
            advice = " (is its module in include=?)" if event.reason == "unknown_task" else ""
            return logging.WARNING, f"parked, this worker cannot run it: {event.reason}{advice}"
        return logging.INFO, "deferred"
    if isinstance(event, JobDelegated):
        return logging.INFO, f"delegated its result to job {event.to}"
    if isinstance(event, JobDropped) and event.reason in STOPPED:
        return logging.WARNING, f"dropped: {event.reason}"
    if isinstance(event, (JobStarted, JobSubmitted)):
        return logging.DEBUG, str(type(event).__struct_config__.tag).partition(".")[2]
    return 0, ""


def timestamp(at: float) -> str:
    """Epoch seconds as ISO 8601 in UTC, to the millisecond."""
    moment = datetime.datetime.fromtimestamp(at, datetime.timezone.utc)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _as_json(line: dict[str, Any]) -> str:
    try:
        return msgspec.json.encode(line, enc_hook=repr).decode()
    except (TypeError, ValueError, RecursionError):
        return json.dumps(line, default=repr, skipkeys=True)  # accepts lone surrogates
