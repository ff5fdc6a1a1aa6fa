"""Move a job to another time."""

from __future__ import annotations

from taskmq.admin.diagnosis import format_duration
from taskmq.admin.jobs import why_not_moved
from taskmq.model.options import When, instant
from taskmq.support.units import parse_when
from taskmq.web.context import Context, Fields

from .outcome import Outcome

__all__ = ["reschedule"]


def reschedule(context: Context, fields: Fields, user: str) -> Outcome:
    job, eta, now = context.app.result(fields.required("id")), _eta(fields), context.app.clock.now()
    due_at = max(now, instant("eta", eta, now))
    if not job.reschedule(eta):
        reason = why_not_moved(job.id, job.record, due_at)
        return Outcome(f"Nothing was changed: the job {reason}.", 0)
    when = f"in {format_duration(due_at - now)}" if due_at > now else "now"
    return Outcome(f"The job is due {when}.", 1)


def _eta(fields: Fields) -> When:
    """The API may pass seconds as a number."""
    value = fields.values.get("eta")
    if isinstance(value, (int, float)):
        return value
    return parse_when("eta", fields.required("eta").strip(), fields.zone)
