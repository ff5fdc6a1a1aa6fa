"""Format one job as text or JSON."""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby
from typing import Any

import msgspec

from taskmq import App, Progress
from taskmq.admin.diagnosis import format_duration, is_indefinite
from taskmq.admin.job_logs import ShownLog
from taskmq.admin.job_rows import start_of
from taskmq.admin.masking.redaction import JSON_CODECS, Redaction, load_hook
from taskmq.admin.progress import report_of
from taskmq.admin.worker_findings import reserved_and_deferred
from taskmq.codec import ENCRYPTED
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import MessageError, TransportUnavailable
from taskmq.jobs.envelope import SHORTENED, Envelope, try_load
from taskmq.records import JobRecord
from taskmq.transport.documents.added_jobs import is_stand_in

from .offloaded import shown_envelope, shown_result
from .output import Printer
from .values import payload_text, shorten

__all__ = ["as_document", "progress_of", "redaction_of", "show_facts", "show_history", "show_log"]

MAX_RAW_BYTES = 200
SHORTENED_NOTE = "shortened to fit keep_arguments"


def redaction_of(app: App, job: JobRecord) -> Redaction:
    """Masks the secrets of a job. Raises `ConfigError`."""
    return Redaction(app._runtime, load_hook(app.config), job)


def show_facts(stored: JobRecord, printer: Printer, app: App) -> None:
    """State, counters, arguments and instants, redacted."""
    job = redaction_of(app, stored).record()
    now = app._runtime.clock.now()

    def instant(at: float | None) -> str:
        if at is None:
            return ""
        distance = (
            f"in {format_duration(at - now)}" if at > now else f"{format_duration(now - at)} ago"
        )
        return f"{printer.instant(at)} ({distance})"

    envelope, where = try_load(job.envelope), ""
    if envelope is not None:
        envelope, where = shown_envelope(app, envelope)
    result = None if job.result is None else shown_result(app, job.result)
    is_suspended = job.has_suspended and job.visible_at > now
    has_no_time = job.finished_at is not None or (
        is_suspended and is_indefinite(job.visible_at, now)
    )
    remark = ", asked to stop" if job.cancel_requested else ", suspended" if is_suspended else ""
    reserved, _ = reserved_and_deferred(app.transport, [stored], now)
    printer.heading(f"{job.id}  {job.task}")
    printer.facts(
        {
            "state": job.state + (", reserved" if reserved else "") + remark,
            "queue": f"{job.queue}, priority {job.priority}",
            "attempt": job.attempt,
            "deliveries": job.deliveries,
            "workers lost": f"{job.reclaims} of {job.max_deliveries}" if job.reclaims else "",
            "args": _arguments(envelope, "args"),
            "kwargs": _arguments(envelope, "kwargs"),
            "payload": SHORTENED_NOTE if envelope and envelope.codec == SHORTENED else where,
            "key": envelope.key if envelope else "",
            "dedup": envelope.dedup if envelope else "",
            "headers": envelope.headers or "" if envelope else "",
            "raw bytes": "" if envelope or not job.envelope else repr(job.envelope[:MAX_RAW_BYTES]),
            "enqueued": instant(job.enqueued_at) if job.enqueued_at else "unknown",
            "visible": "" if has_no_time else instant(job.visible_at),
            "expires": instant(job.expires_at),
            "started": "" if reserved else instant(start_of(job)),
            "finished": instant(job.finished_at),
            "lease until": instant(job.lease_until),
            "worker": job.worker,
            "progress": _progress(app, stored),
            "parked": job.parked_reason,
            "dead": job.dead_reason,
            "revoked": _revoked(job, instant),
            "workflow": job.workflow,
            "result": "" if result is None else shorten(payload_text(result)),
        }
    )


def show_history(job: JobRecord, printer: Printer) -> None:
    """The attempts that did not succeed, and the last traceback."""
    if job.history:
        printer.line()
        printer.heading("History")
        rows = [
            (printer.instant(each.at), each.event, each.attempt, each.worker, shorten(each.detail))
            for each in job.history
        ]
        printer.table(("WHEN", "EVENT", "ATTEMPT", "WORKER", "DETAIL"), rows)
    if job.failure is not None and job.failure.traceback:
        printer.line()
        printer.heading("Last traceback")
        for line in job.failure.traceback.rstrip().splitlines():
            printer.line(f"  {line}")


def show_log(log: ShownLog | None, printer: Printer) -> None:
    if log is None:
        return
    printer.line()
    printer.heading("Log")
    if log.note:
        printer.line(f"  {log.note}")
    for attempt, lines in groupby(log.lines, key=lambda line: line.attempt):
        printer.line(f"  attempt {attempt}")
        for line in lines:
            first, *others = line.text.split("\n")
            printer.line(f"  {printer.instant(line.at)} {line.level:<7} {first}")
            for text in others:
                printer.line(f"      {text}")


def as_document(job: JobRecord) -> dict[str, Any]:
    """All fields, with the envelope as a part of the document."""
    document = msgspec.structs.asdict(job)
    try:
        envelope: Any = msgspec.json.decode(job.envelope) if job.envelope else None
    except (msgspec.DecodeError, UnicodeDecodeError):
        envelope = job.envelope.decode(errors="backslashreplace")
    result = None if job.result is None else {"codec": job.result.codec}
    if result is not None and job.result is not None:
        result["value"] = payload_text(job.result)
    return {**document, "envelope": envelope, "result": result}


def progress_of(app: App, job: JobRecord) -> Progress | None:
    """The job's last report. ``None`` also if this process cannot read or decode it."""
    try:
        report = report_of(app.transport, app._runtime.operator_ports, job)
        if report is None:
            return None
        shown = redaction_of(app, job).progress(report)
        return Progress(shown.state, app.codecs.decode(shown.meta), shown.attempt, shown.at)
    except (MessageError, TransportUnavailable):
        return None


def _progress(app: App, job: JobRecord) -> str:
    found = progress_of(app, job)
    if found is None:
        return ""
    meta = "" if found.meta is None else app.codecs.encode(found.meta).data.decode()
    return shorten(f"{found.state} {meta}".rstrip())


def _revoked(job: JobRecord, instant: Callable[[float | None], str]) -> str:
    return "" if job.revoked_at is None else f"by {job.revoked_by}, {instant(job.revoked_at)}"


def _arguments(envelope: Envelope | None, name: str) -> str:
    if envelope is None or envelope.codec == OFFLOADED or is_stand_in(envelope):
        return ""
    if envelope.codec == ENCRYPTED:
        return "(encrypted)"
    text = bytes(getattr(envelope, name)).decode(errors="backslashreplace")
    return shorten(
        text if envelope.codec in JSON_CODECS else f"{text} (base64 of {envelope.codec})"
    )
