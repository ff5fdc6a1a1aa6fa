"""Prepare job data for display. Only JSON is parsed, and all of it is masked."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from taskmq.admin.job_logs import log_of
from taskmq.admin.job_rows import JobRows, error_kind
from taskmq.admin.limit_rows import LimitRow, limit_row
from taskmq.admin.limits import LimitInfo
from taskmq.admin.masking.redaction import JSON_CODECS, Redact, Redaction
from taskmq.admin.progress import native_reports, report_of
from taskmq.admin.schedule_masking import masked_schedules
from taskmq.admin.schedules import ExternalSchedule, ExternalSchedules
from taskmq.client.runtime import Runtime
from taskmq.codec import ENCRYPTED, SKIPPED, Payload
from taskmq.codec.exact_numbers import dump_exact, load_exact
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import TaskmqError, TransportUnavailable
from taskmq.jobs.envelope import SHORTENED, load
from taskmq.records import JobRecord
from taskmq.schedule import Schedule
from taskmq.states import JobState
from taskmq.transport.documents.added_jobs import is_stand_in
from taskmq.transport.event_source import TEXT

__all__ = ["JobData", "Redact", "Value", "error_kind"]

MAX_SHOWN = 100_000
"""Characters of one value."""
NOT_KEPT = "Arguments are not kept after a job succeeds, unless keep_arguments is set and they fit."
REDACTED = "Redacted."
COUNTS = (
    *((name, "total") for name in ("done", "current", "completed", "processed")),
    ("page", "pages"),
)
"""The keys of a progress report that hold a count and its total."""


@dataclass(frozen=True)
class Value:
    """JSON as ``text``, or a ``note`` that says why it is missing or incomplete."""

    text: str = ""
    note: str = ""
    editable: bool = False
    codec: str = ""


class JobData(JobRows):
    _runtime: Runtime

    def arguments(self, job: JobRecord) -> dict[str, Value]:
        """``args`` and ``kwargs``."""
        names = ("args", "kwargs")
        if not job.envelope:
            return dict.fromkeys(names, Value(note=NOT_KEPT))
        try:
            envelope = load(job.envelope)
            if is_stand_in(envelope):
                return dict.fromkeys(names, Value(note=NOT_KEPT))
            if envelope.codec == OFFLOADED:
                envelope = self._runtime.fetch(envelope)
        except TaskmqError as error:
            note = f"The arguments cannot be read: {self.redaction(job).text('error', str(error))}"
            return dict.fromkeys(names, Value(note=note))
        redaction = self.redaction(job)
        values = {
            name: _value(redaction, name, Payload(envelope.codec, bytes(getattr(envelope, name))))
            for name in names
        }
        if envelope.codec == SHORTENED:
            note = "Shortened to fit keep_arguments."
            return {name: Value(each.text, note) for name, each in values.items()}
        if job.dead_reason and envelope.codec in JSON_CODECS and not self._knows(envelope.codec):
            note = "Editing a Celery task's arguments needs its app: start with --app."
            return {
                name: Value(each.text, f"{each.note} {note}".lstrip())
                for name, each in values.items()
            }
        return values

    def result(self, job: JobRecord) -> Value | None:
        payload = job.result
        if payload is None:
            return None
        if payload.codec == SKIPPED:
            return Value(note="Skipped: another job had done the same work.")
        if payload.codec == OFFLOADED:
            return Value(note="The result is in the payload store: see `taskmq inspect`.")
        return _value(self.redaction(job), "result", payload)

    def progress(self, job: JobRecord) -> dict[str, Any] | None:
        """The job's last report, with a ``fraction`` if it counts towards a total."""
        try:
            report = report_of(self._runtime.transport, self._runtime.operator_ports, job)
        except TransportUnavailable as error:
            note = Value(note=f"The progress is unknown: {error}.")
            return {"state": "UNKNOWN", "at": None, "meta": note, "fraction": None}
        if report is None:
            return None
        shown = self.redaction(job).progress(report)
        meta = _unmasked_value(shown.meta)
        if meta.text != _unmasked_value(report.meta).text:
            meta = Value(meta.text, meta.note or REDACTED)
        at, fraction = report.at or None, _fraction(meta)
        return {"state": shown.state, "at": at, "meta": meta, "fraction": fraction}

    def fractions(self, jobs: Sequence[JobRecord]) -> dict[str, float | None]:
        """By id, the ``fraction`` of the running jobs whose attempt has reported progress."""
        running = {job.id: job for job in jobs if job.state is JobState.RUNNING}
        return {
            job.id: _fraction(_unmasked_value(self.redaction(job).progress(report).meta))
            for report in native_reports(self._runtime.transport, list(running))
            if report.attempt == (job := running[report.job_id]).attempt
        }

    def log(self, job: JobRecord) -> dict[str, Any] | None:
        """The job's ``lines`` and a ``note``; ``None`` if no log is stored."""
        log = log_of(self._runtime, self._hook, job)
        return None if log is None else log.as_document()

    def limit(self, info: LimitInfo) -> LimitRow:
        return limit_row(self._runtime, self._hook, info)

    def schedules(self, source: ExternalSchedules) -> dict[str, ExternalSchedule]:
        """Masked, by their real names."""
        return masked_schedules(self._runtime, self._hook, source.all())

    def schedule_error(self, schedule: Schedule, text: str) -> str:
        call = (schedule.task, schedule.args, schedule.kwargs)
        return Redaction.of_call(self._runtime, self._hook, *call).text("error", text)

    def _knows(self, json_codec: str) -> bool:
        try:
            self._runtime.codecs.decode(Payload(json_codec, b"[]"))
        except TaskmqError:
            return False
        return True


def _value(redaction: Redaction, field: str, payload: Payload) -> Value:
    if payload.codec == TEXT:
        return _printed(redaction, field, json.loads(payload.data))
    stored = _unmasked_value(payload)
    if not stored.text:
        return stored
    value = load_exact(payload.data)
    shown = redaction.value(field, value)
    if shown == value:
        return stored
    masked = _bounded(_pretty(shown), payload.codec)
    if masked.note or field == "result" or redaction.is_changed_by_hook(field):
        return Value(masked.text, masked.note or REDACTED)
    return Value(masked.text, REDACTED, editable=True, codec=payload.codec)


def _unmasked_value(payload: Payload) -> Value:
    if payload.codec == ENCRYPTED:
        return Value(note="The value is encrypted with a key that the dashboard lacks.")
    if payload.codec not in JSON_CODECS:
        return Value(note=f"Encoded with {payload.codec}. The dashboard decodes only JSON.")
    try:
        return _bounded(_pretty(load_exact(payload.data)), payload.codec)
    except (ValueError, RecursionError):
        return Value(note="The stored value is not valid JSON.")


def _bounded(text: str, codec: str) -> Value:
    if len(text) > MAX_SHOWN:
        return Value(text[:MAX_SHOWN], f"The first {MAX_SHOWN:,} of {len(text):,} characters.")
    return Value(text, editable=True, codec=codec)


def _printed(redaction: Redaction, field: str, text: str | None) -> Value:
    if text is None:
        return Value(note="Unknown: the dashboard missed the event that has the arguments.")
    shown = redaction.printed(field, text)
    if shown is None:
        return Value(note="Hidden: the event has it as text, in which secrets cannot be found.")
    return Value(shown, "As the worker printed it." if shown == text else REDACTED)


def _pretty(value: Any) -> str:
    text = dump_exact(value, indent=2, ensure_ascii=False, default=str)
    return text.encode(errors="backslashreplace").decode()  # a lone surrogate stays an escape


def _fraction(meta: Value) -> float | None:
    try:
        counts = json.loads(meta.text)
        part, whole = next((counts[a], counts[b]) for a, b in COUNTS if {a, b} <= counts.keys())
        return max(0.0, min(1.0, float(part / whole)))
    except (ValueError, TypeError, StopIteration, AttributeError, ArithmeticError):
        return None
