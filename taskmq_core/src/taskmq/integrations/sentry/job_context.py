"""Add a job's details to a Sentry event."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from taskmq.admin.masking.job_secrets import ARGUMENTS, HOOK_FAILED
from taskmq.admin.masking.output import MaskedJob
from taskmq.errors import Interrupted

from .options import sends_arguments
from .scrubbing import JOBS

if TYPE_CHECKING:
    from sentry_sdk.types import Event, Hint

__all__ = ["describe_job"]


def describe_job(details: dict[str, Any], jobs: list[MaskedJob], event: Event, hint: Hint) -> Event:
    """An event processor for everything that is captured about a job. ``details`` has at least its
    ``task`` and ``id``. ``jobs`` has that job, then the others of its batch."""
    hint.setdefault(JOBS, []).extend(jobs)
    fields, task = cast("dict[str, Any]", event), details["task"]
    fields.setdefault("tags", {}).update({"taskmq.task": task, "taskmq.job_id": details["id"]})
    if fields.get("type") == "transaction":
        return event
    fields.setdefault("transaction", task)
    fields.setdefault("contexts", {})["job"] = details | _arguments(jobs[0])
    kind = hint["exc_info"][0] if "exc_info" in hint else None
    if kind is not None and issubclass(kind, Interrupted):  # its traceback ends anywhere
        fields.setdefault("fingerprint", ["taskmq", kind.__name__, task])
    return event


def _arguments(job: MaskedJob) -> dict[str, Any]:
    names = ARGUMENTS if sends_arguments() else ()
    try:
        return {name: job.redaction.argument(name) for name in names}
    except Exception:  # the SDK would drop the event
        return dict.fromkeys(names, HOOK_FAILED)
