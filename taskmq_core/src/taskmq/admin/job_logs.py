"""Read a job's log for display."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from msgspec.structs import asdict, replace

from taskmq.records import JobRecord
from taskmq.transport.documents import job_logs
from taskmq.transport.documents.job_logs import LogLine

from .masking.redaction import PayloadSource, Redact, Redaction

__all__ = ["ShownLog", "log_of"]

HIDDEN = "The log is hidden: it may repeat arguments that are no longer stored."


@dataclass(frozen=True)
class ShownLog:
    """Redacted lines, oldest first, and a note about the lines that are missing."""

    lines: list[LogLine]
    note: str = ""

    def as_document(self) -> dict[str, Any]:
        return {"lines": [asdict(line) for line in self.lines], "note": self.note}


def log_of(runtime: PayloadSource, hook: Redact | None, job: JobRecord) -> ShownLog | None:
    """The job's log; ``None`` if none is stored. Raises `TransportError`."""
    if not job_logs.can_keep(runtime.transport):
        return None
    log = job_logs.load(runtime.transport, job.id)
    if log.is_encrypted:
        return ShownLog([], "The log is encrypted with a key that this process lacks.")
    if not log.lines:
        return None
    note = f"Older lines dropped to fit job_log_bytes: {log.dropped:,}." if log.dropped else ""
    envelopes = [*log.envelopes, job.envelope] if log.lacks_arguments else log.envelopes
    runs = [Redaction(runtime, hook, replace(job, envelope=each)) for each in envelopes or [b""]]
    if any(run.lacks_secrets for run in runs):
        return ShownLog([], HIDDEN)

    def redacted(text: str) -> str:
        for run in runs:
            text = run.without_secrets(text)
        return runs[-1].text("log", text)

    return ShownLog([replace(line, text=redacted(line.text)) for line in log.lines], note)
