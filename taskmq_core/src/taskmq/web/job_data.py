"""Prepare job data for display. Only JSON is parsed, and all of it passes the redaction hook."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from taskmq.admin.job_logs import log_of
from taskmq.admin.progress import report_of
from taskmq.admin.redaction import JSON_CODECS, Redact, Redaction
from taskmq.app import App
from taskmq.codec import SKIPPED, Payload
from taskmq.envelope import load
from taskmq.errors import TaskmqError, TransportUnavailable
from taskmq.model.event_source import TEXT
from taskmq.model.payload_references import OFFLOADED
from taskmq.records import JobRecord

__all__ = ["JobData", "Redact", "Value", "error_kind"]

MAX_SHOWN = 100_000
"""Characters of one value."""
MAX_MESSAGE_IN_LIST = 300


@dataclass(frozen=True)
class Value:
    """JSON as ``text``, or a ``note`` that says why it is missing or incomplete."""

    text: str = ""
    note: str = ""
    editable: bool = False
    codec: str = ""


def error_kind(job: JobRecord) -> str:
    """The exception type or dead-letter reason by which dead letters are grouped."""
    if job.failure is not None and job.dead_reason != "worker_lost":
        return job.failure.type.removeprefix("builtins.")
    return job.dead_reason or ""


class JobData:
    def __init__(self, app: App, redact: Redact | None) -> None:
        self._app, self._redact = app, redact

    def row(self, job: JobRecord) -> dict[str, Any]:
        """The fields of a job in a list."""
        message = "" if job.failure is None else self._text(job, "error", job.failure.message)
        names = ("id", "task", "queue", "state", "priority", "attempt", "worker", "workflow")
        instants = ("enqueued_at", "started_at", "finished_at")
        fields = {name: getattr(job, name) for name in (*names, *instants)}
        return {
            **fields,
            "suspended": job.has_suspended and job.visible_at > self._app.clock.now(),
            "error": error_kind(job),
            "message": message.partition("\n")[0][:MAX_MESSAGE_IN_LIST],
        }

    def redaction(self, job: JobRecord) -> Redaction:
        return Redaction(self._app, self._redact, job)

    def arguments(self, job: JobRecord) -> dict[str, Value]:
        """``args`` and ``kwargs``."""
        names = ("args", "kwargs")
        if not job.envelope:
            return dict.fromkeys(names, Value(note="Arguments are not kept after a job succeeds."))
        try:
            envelope = load(job.envelope)
            if envelope.codec == OFFLOADED:
                envelope = self._app.fetch(envelope)
        except TaskmqError as error:
            note = f"The arguments cannot be read: {self._text(job, 'error', str(error))}"
            return dict.fromkeys(names, Value(note=note))
        values = {
            name: self._value(job, name, Payload(envelope.codec, bytes(getattr(envelope, name))))
            for name in names
        }
        if job.dead_reason and envelope.codec in JSON_CODECS and not self._knows(envelope.codec):
            note = "Editing a Celery task's arguments needs its app: start with --app."
            return {name: Value(each.text, each.note or note) for name, each in values.items()}
        return values

    def has_argument(self, job: JobRecord, text: str) -> bool:
        """Whether the arguments contain ``text`` as they are shown, in any case. Hidden values
        never match. Arguments that are offloaded or not JSON are not searched."""
        try:
            envelope = load(job.envelope)
            if envelope.codec not in JSON_CODECS:
                return False
            stored = {"args": envelope.args, "kwargs": envelope.kwargs}
            values = {name: json.loads(bytes(data)) for name, data in stored.items()}
            redaction = self.redaction(job)
            return any(
                _contains(value, text) and _contains(redaction.value(name, value), text)
                for name, value in values.items()
            )
        except (TaskmqError, ValueError, RecursionError):
            return False

    def result(self, job: JobRecord) -> Value | None:
        payload = job.result
        if payload is None:
            return None
        if payload.codec == SKIPPED:
            return Value(note="Skipped: another job had done the same work.")
        if payload.codec == OFFLOADED:
            return Value(note="The result is in the payload store: see `taskmq inspect`.")
        return self._value(job, "result", payload)

    def progress(self, job: JobRecord) -> dict[str, Any] | None:
        """The job's last report, with a ``fraction`` if it counts towards a total."""
        try:
            report = report_of(self._app, job)
        except TransportUnavailable as error:
            note = Value(note=f"The progress is unknown: {error}.")
            return {"state": "UNKNOWN", "at": None, "meta": note, "fraction": None}
        if report is None:
            return None
        meta = self._value(job, "progress", report.meta)
        state = self.redaction(job).without_secrets(report.state)
        return {"state": state, "at": report.at or None, "meta": meta, "fraction": _fraction(meta)}

    def log(self, job: JobRecord) -> dict[str, Any] | None:
        """The job's ``lines`` and a ``note``; ``None`` if no log is stored."""
        log = log_of(self._app, self._redact, job)
        return None if log is None else log.as_document()

    def _knows(self, json_codec: str) -> bool:
        try:
            self._app.codecs.decode(Payload(json_codec, b"[]"))
        except TaskmqError:
            return False
        return True

    def _value(self, job: JobRecord, field: str, payload: Payload) -> Value:
        if payload.codec == TEXT:
            return self._printed(json.loads(payload.data))
        if payload.codec not in JSON_CODECS:
            return Value(note=f"Encoded with {payload.codec}. The dashboard decodes only JSON.")
        try:
            value = json.loads(payload.data)
            stored = _pretty(value)
        except (ValueError, RecursionError):
            return Value(note="The stored value is not valid JSON.")
        text = stored if self._redact is None else _pretty(self.redaction(job).value(field, value))
        if len(text) > MAX_SHOWN:
            return Value(text[:MAX_SHOWN], f"The first {MAX_SHOWN:,} of {len(text):,} characters.")
        if text != stored:
            return Value(text, "Redacted.")
        return Value(text, editable=True, codec=payload.codec)

    def _printed(self, text: str | None) -> Value:
        if text is None:
            return Value(note="Unknown: the dashboard missed the event that has the arguments.")
        if self._redact is not None:
            return Value(note="Hidden: the event has it as text, and only JSON can be redacted.")
        return Value(text, "As the worker printed it.")

    def _text(self, job: JobRecord, field: str, text: str) -> str:
        return self.redaction(job).text(field, text)


def _pretty(value: Any) -> str:
    text = json.dumps(value, indent=2, ensure_ascii=False, default=str)
    return text.encode(errors="backslashreplace").decode()  # a lone surrogate stays an escape


def _contains(value: Any, text: str) -> bool:
    """``text`` may be JSON, such as ``"id": 7``, or part of a string without JSON's escapes."""
    shown = json.dumps(value, ensure_ascii=False, default=str).lower()
    return text.lower() in shown or json.dumps(text, ensure_ascii=False)[1:-1].lower() in shown


def _fraction(meta: Value) -> float | None:
    try:
        counts = json.loads(meta.text)
        return min(1.0, float(counts.get("done", counts.get("current")) / counts["total"]))
    except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError):
        return None
