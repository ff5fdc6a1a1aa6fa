"""Retry, cancel, pause and resume a workflow."""

from __future__ import annotations

from taskmq.base.text import counted
from taskmq.web.context import Context, Fields
from taskmq.web.views.workflows import run_of

from .outcome import Outcome, changed

__all__ = ["cancel", "pause", "resume", "retry"]


def retry(context: Context, fields: Fields, user: str) -> Outcome:
    count = run_of(context.app, fields.required("id")).retry()
    return Outcome(f"Retried {counted(count, 'failed job')}.", count)


def cancel(context: Context, fields: Fields, user: str) -> Outcome:
    count = run_of(context.app, fields.required("id")).cancel(by=user)
    return Outcome(f"Revoked {counted(count, 'job')}.", count)


def pause(context: Context, fields: Fields, user: str) -> Outcome:
    run = run_of(context.app, fields.required("id"))
    return changed(run.pause(reason=fields.text("reason"), by=user), "The workflow", "paused")


def resume(context: Context, fields: Fields, user: str) -> Outcome:
    return changed(run_of(context.app, fields.required("id")).resume(), "The workflow", "resumed")
