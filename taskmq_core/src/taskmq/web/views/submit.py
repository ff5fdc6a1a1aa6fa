"""The form that submits a job."""

from __future__ import annotations

from typing import Any

from taskmq.execution.builtin_tasks import BUILTIN_TASKS
from taskmq.transport.event_source import UNKNOWN
from taskmq.web.context import Context, Fields
from taskmq.web.job_lookup import find_job
from taskmq.web.job_search import known_tasks

__all__ = ["submit"]

INTERNAL = ("celery.", "taskmq_celery.")
"""How the names of Celery's built-in tasks begin."""


def submit(context: Context, fields: Fields) -> dict[str, Any]:
    """``like`` is a job whose task, queue and shown arguments fill the form."""
    form = {"task": fields.text("task"), "queue": "", "args": "[]", "kwargs": "{}"}
    if job_id := fields.text("like"):
        job = find_job(context, job_id).job
        shown = context.data.arguments(job)
        form |= {name: value.text if value.editable else "" for name, value in shown.items()}
        names = {"task": job.task, "queue": job.queue}
        form |= {field: name for field, name in names.items() if name != UNKNOWN}
    tasks = known_tasks(context) - BUILTIN_TASKS
    return {
        "form": form,
        "known_tasks": sorted(name for name in tasks if not name.startswith(INTERNAL)),
        "known_queues": [queue.queue for queue in context.sampler.snapshot().queues],
    }
