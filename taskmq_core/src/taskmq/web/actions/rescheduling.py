"""Move a job to another time."""

from __future__ import annotations

from taskmq.admin.diagnosis import format_duration
from taskmq.admin.jobs import typed_due_time, why_not_moved
from taskmq.errors import ConfigError
from taskmq.web.context import Context, Fields

from .outcome import Outcome

__all__ = ["reschedule"]


def reschedule(context: Context, fields: Fields, user: str) -> Outcome:
    job, now = context.app.result(fields.required("id")), context.app._runtime.clock.now()
    if (eta := fields.when("eta")) is None:
        raise ConfigError("eta is missing")
    due_at = typed_due_time("eta", eta, now)
    if not job.reschedule(eta):
        reason = why_not_moved(job.id, job.record, due_at)
        return Outcome(f"Nothing was changed: the job {reason}.", 0)
    when = f"in {format_duration(due_at - now)}" if due_at > now else "now"
    return Outcome(f"The job is due {when}.", 1)
