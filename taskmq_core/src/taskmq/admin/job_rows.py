"""A job as a row of a list, and the search in its arguments. Both show only masked values."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from taskmq.base.clock import Clock
from taskmq.base.text import counted
from taskmq.codec import ENCRYPTED
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import MessageError
from taskmq.jobs.envelope import SHORTENED, Envelope, has_arguments, load
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport
from taskmq.transport.event_source import TEXT
from taskmq.transport.scans import queue_status_of

from .masking.job_secrets import ARGUMENTS, JSON_CODECS, NOT_JSON, parsed, payloads_of
from .masking.redaction import ENCODED_BODY, PayloadSource, Redact, Redaction
from .named_search import has_values, named_values
from .worker_findings import reserved_and_deferred

__all__ = ["ArgumentFilter", "JobRows", "add_worker_reports", "error_kind", "start_of"]

MAX_MESSAGE = 300
MAX_ARGUMENTS = 120
"""Characters of all arguments in a row."""
MAX_ARGUMENT = 40
"""Characters of one argument, so that a long one leaves room for the others."""
MAX_ITEMS = 10_000
"""A row does not mask arguments with more items, because that takes too long."""


class RowSource(PayloadSource, Protocol):
    @property
    def clock(self) -> Clock: ...


def error_kind(job: JobRecord) -> str:
    """The exception type or dead-letter reason by which dead letters are grouped."""
    if job.failure is not None and job.dead_reason != "worker_lost":
        return job.failure.type.removeprefix("builtins.")
    return job.dead_reason or ""


def start_of(job: JobRecord) -> float | None:
    """A store also notes a start when a worker only takes a job to put it aside until it is due."""
    is_put_aside = job.max_deliveries and not job.deliveries and job.state is not JobState.SUCCEEDED
    return None if is_put_aside else job.started_at


def add_worker_reports(
    store: Transport, jobs: Sequence[JobRecord], rows: Sequence[dict[str, Any]], now: float
) -> None:
    """Correct the rows with what workers report: a leased job that has not started is ``reserved``,
    and one that waits for a worker's rate limit has no known due time."""
    reserved, deferred = reserved_and_deferred(store, jobs, now)
    for row in rows:
        if row["id"] in reserved:
            row.update(status="reserved", started_at=None)
        elif row["id"] in deferred:
            row["due_at"] = None


def _short_arguments(args: Any, kwargs: Any, names: Sequence[str] = ()) -> str:
    """Masked arguments on one line of at most `MAX_ARGUMENTS` characters: ``42, user='ada'``."""
    text = ""
    for prefix, value in _call_parts(args, kwargs, names):
        text += f"{', ' if text else ''}{prefix}{_shortened(value, MAX_ARGUMENT)}"
        if len(text) > MAX_ARGUMENTS:
            break
    return _shortened(text, MAX_ARGUMENTS)


class JobRows:
    """``hook`` is the result of `taskmq.admin.masking.redaction.load_hook`."""

    def __init__(self, runtime: RowSource, hook: Redact | None) -> None:
        self._runtime, self._hook = runtime, hook

    def redaction(self, job: JobRecord) -> Redaction:
        return Redaction(self._runtime, self._hook, job)

    def row(self, job: JobRecord) -> dict[str, Any]:
        """The fields of a job in a list. ``arguments`` is empty if the job has none, or if they
        are no longer stored. ``named_arguments`` also names the positional ones."""
        redaction = self.redaction(job)
        message = "" if job.failure is None else redaction.text("error", job.failure.message)
        names = ("id", "task", "queue", "state", "priority", "attempt", "worker", "workflow")
        fields = {name: getattr(job, name) for name in names}
        now = self._runtime.clock.now()
        status = queue_status_of(job, now)
        is_timed = status == "delayed" or (job.state is JobState.WAITING and job.visible_at > now)
        arguments, named_arguments = _arguments_in_row(job, redaction)
        return {
            **fields,
            "enqueued_at": job.enqueued_at or None,
            "started_at": start_of(job),
            "finished_at": job.finished_at,
            "suspended": job.has_suspended and job.visible_at > now,
            "parked": status == "parked",
            "status": status,
            "blocked_by": None if job.held is None else job.held.waits_for,
            "due_at": job.visible_at if is_timed else None,
            "arguments": arguments,
            "named_arguments": named_arguments,
            "error": error_kind(job),
            "message": message.partition("\n")[0][:MAX_MESSAGE],
        }

    def has_argument(self, job: JobRecord, text: str) -> bool | None:
        """Whether the job has the argument ``name=value``; ``None`` if that cannot be told. Other
        text matches a part of the arguments as a list or a job's page shows them, in any case.
        Masked values never match. Offloaded and binary arguments are not searched."""
        envelope = _envelope(job)
        if envelope is None:
            return False
        redaction = self.redaction(job)
        try:
            if wanted := named_values(text):
                return has_values(envelope, redaction, wanted)
            if envelope.codec == TEXT:
                return text.lower() in _printed(envelope, redaction).lower()
            stored = [parsed(each) for each in payloads_of(envelope).values()]
            if NOT_JSON in stored or not _contains(stored[0], stored[1], text):
                return False
            return _contains(redaction.argument("args"), redaction.argument("kwargs"), text)
        except RecursionError:
            return False


class ArgumentFilter:
    """`JobRows.has_argument` for one search. It leaves out the jobs that it cannot decide."""

    def __init__(self, rows: JobRows, text: str) -> None:
        self._rows, self._text = rows, text
        self._undecided: set[str] = set()

    def __call__(self, job: JobRecord) -> bool:
        matches = self._rows.has_argument(job, self._text)
        if matches is None:
            self._undecided.add(job.id)
        return bool(matches)

    @property
    def warning(self) -> str:
        """Says how many were left out, if any."""
        if not self._undecided:
            return ""
        return (
            f"Left out {counted(len(self._undecided), 'job')} that may match. Positional arguments "
            "have names only with the task's --app, and offloaded, truncated or non-JSON arguments "
            "are not compared."
        )


def _envelope(job: JobRecord) -> Envelope | None:
    try:
        envelope = load(job.envelope)
    except MessageError:
        return None
    return envelope if has_arguments(envelope) or envelope.codec == SHORTENED else None


def _arguments_in_row(job: JobRecord, redaction: Redaction) -> tuple[str, str]:
    """As they were passed, and with the names of positional parameters."""
    if (text := _in_place_of_values(job, redaction)) is not None:
        return text, text
    args, kwargs = (redaction.argument(name) for name in ARGUMENTS)
    names = redaction.parameters.positional
    return _short_arguments(args, kwargs), _short_arguments(args, kwargs, names)


def _in_place_of_values(job: JobRecord, redaction: Redaction) -> str | None:
    """The text for arguments that a row cannot list one by one."""
    envelope = _envelope(job)
    if envelope is None:
        return ""
    if envelope.codec == OFFLOADED:
        return "(in the payload store)"
    if envelope.codec == ENCRYPTED:
        return "(encrypted)"
    if envelope.codec == TEXT:
        return _shortened(_printed(envelope, redaction), MAX_ARGUMENTS)
    if envelope.codec not in JSON_CODECS or ENCODED_BODY in envelope.headers:
        return "(not JSON)"
    data = bytes(envelope.args) + bytes(envelope.kwargs)
    return f"({len(data):,} bytes)" if data.count(b",") > MAX_ITEMS else None


def _printed(envelope: Envelope, redaction: Redaction) -> str:
    """The arguments of an event that has them only as text."""
    texts = {name: json.loads(each.data) for name, each in payloads_of(envelope).items()}
    args, kwargs = (text and redaction.printed(name, text) for name, text in texts.items())
    if args and args.startswith("(") and args.endswith(")"):
        args = args[1:-1].removesuffix(",")
    return ", ".join(text for text in (args, kwargs) if text and text not in ("[]", "{}"))


def _call_parts(args: Any, kwargs: Any, names: Sequence[str] = ()) -> Iterator[tuple[str, str]]:
    """``name=`` and the text of each argument. A hook may have replaced either with a note."""
    if isinstance(args, list):
        for position, value in enumerate(args):
            yield f"{names[position]}=" if position < len(names) else "", _text(value)
    else:
        yield "", str(args)
    if isinstance(kwargs, dict):
        yield from ((f"{name}=", _text(value)) for name, value in kwargs.items())
    elif kwargs != args:
        yield "", str(kwargs)


def _text(value: Any) -> str:
    is_tagged = isinstance(value, dict) and value.keys() == {"__type__", "__value__"}
    return repr(value["__value__"] if is_tagged else value)


def _shortened(text: str, limit: int) -> str:
    """One line of valid Unicode."""
    line = "".join(each if each.isprintable() else repr(each)[1:-1] for each in text[: limit + 1])
    return line if len(line) <= limit else f"{line[: limit - 1]}…"


def _contains(args: Any, kwargs: Any, text: str) -> bool:
    """``text`` may be JSON such as ``"id": 7``, a part of a call such as ``7, id``, or a part of a
    string without JSON's escapes."""
    wanted = {text.lower(), json.dumps(text, ensure_ascii=False)[1:-1].lower()}
    forms = (
        *(json.dumps(each, ensure_ascii=False, default=str) for each in (args, kwargs)),
        ", ".join(prefix + value for prefix, value in _call_parts(args, kwargs)),
    )
    return any(each in form.lower() for form in forms for each in wanted)
