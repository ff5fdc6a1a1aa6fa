"""Retry, cancel, pause and resume a workflow."""

from __future__ import annotations

from taskmq.admin.bulk import by_task, effect_of_ending
from taskmq.admin.control import OPEN
from taskmq.base.text import counted
from taskmq.records import JobFilter, JobRecord
from taskmq.states import JobState
from taskmq.transport.job_states import all_pages
from taskmq.web.context import Context, Fields
from taskmq.web.views.workflows import run_of

from .outcome import Outcome, changed, lines
from .selections import STALE, seen_test

__all__ = ["cancel", "pause", "resume", "retry"]


def retry(context: Context, fields: Fields, user: str) -> Outcome:
    """A workflow is retried as a whole, so a failure that the page did not show stops it."""
    run = run_of(context.app, fields.required("id"))
    if "seen" in fields.values and not all(
        map(seen_test(fields), _jobs(context, run.id, (JobState.FAILED,)))
    ):
        return Outcome(STALE, 0)
    count = run.retry()
    return Outcome(f"Retried {counted(count, 'failed job')}.", count)


def cancel(context: Context, fields: Fields, user: str) -> Outcome:
    run = run_of(context.app, fields.required("id"))
    if not fields.is_set("preview"):
        count = run.cancel(by=user)
        return Outcome(f"Revoked {counted(count, 'job')}.", count)
    if not (jobs := _jobs(context, run.id, OPEN)):
        return Outcome(STALE, 0)
    question = lines(
        f"Cancel this workflow, and revoke its {counted(len(jobs), 'unfinished job')}?",
        by_task(jobs),
        effect_of_ending(context.app.transport, [job.id for job in jobs]),
    )
    return Outcome(question, len(jobs), confirm={})


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    run = run_of(context.app, fields.required("id"))
    return changed(run.pause(reason=fields.text("reason"), by=user), "The workflow", "paused")


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    return changed(run_of(context.app, fields.required("id")).resume(), "The workflow", "resumed")


def _jobs(context: Context, workflow: str, states: tuple[JobState, ...]) -> list[JobRecord]:
    wanted = JobFilter(workflow=workflow, states=states, with_results=False, with_envelopes=False)
    return list(all_pages(context.app.transport, wanted))
