"""Explain how a limit or a cool-down keeps a job waiting."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence

from taskmq.base.text import printable_line, shortened
from taskmq.jobs.envelope import try_load
from taskmq.records import Held, JobRecord
from taskmq.states import JobState

from .applied_limits import AppliedLimit
from .findings import Finding, format_duration
from .rate_text import cost_label, format_number, format_rates

__all__ = ["cool_downs", "held_by", "next_at_rate", "waits_for_eta"]

MAX_KEY = 100
CLOCK_ERROR = 1.0
"""Seconds by which two readings of one instant in the store can differ."""


def cool_downs(job: JobRecord, limits: Sequence[AppliedLimit], now: float) -> list[Finding]:
    """Those that have not ended, unless the job is due only well after them."""
    due_at = max(now, job.visible_at - CLOCK_ERROR)
    return [_cool_down(job, each, now) for each in limits if each.cool_down_until > due_at]


def _cool_down(job: JobRecord, limit: AppliedLimit, now: float) -> Finding:
    left = format_duration(limit.cool_down_until - now)
    end = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(limit.cool_down_until))
    text = f"{_subject(job, limit)} cools down for another {left}, until {end}"
    if limit.cool_down_job:
        text += f"; {'this job' if limit.cool_down_job == job.id else f'job {limit.cool_down_job}'}"
        text += " began the cool-down"
    command, key = f"taskmq limits end-cool-down {shlex.quote(job.task)}", limit.shown.key
    if limit.gate != f"rate:task:{job.task}":
        is_typeable = limit.shown.gate == limit.gate and printable_line(key) == key
        command += f" --key={shlex.quote(key) if is_typeable else 'KEY'}"
    return Finding("cool_down", f"{text}; to end it: {command}")


def held_by(job: JobRecord, held: Held, limits: Sequence[AppliedLimit], now: float) -> Finding:
    limit = next(each for each in limits if each.gate == held.limit.gate)
    subject = _subject(job, limit)
    if held.waits_for is not None:
        text = (
            f"it waits for job {held.waits_for}, the first of the ordered key {_key(limit)}; "
            f"see: taskmq inspect {held.waits_for}"
        )
    elif held.limit.kind == "rate":
        text = f"other jobs are ahead of it; {_rate(job, limit, now)}"
    elif limit.concurrency is None:
        text = f"the concurrency limit of {subject} has been removed, so it is about to be ready"
    else:
        text = f"{held.running} of {limit.concurrency} running for {subject}{_set_by(limit, now)}"
    return Finding("held", f"held: {text}")


def next_at_rate(job: JobRecord, limits: Sequence[AppliedLimit], now: float) -> Finding | None:
    """A store delays the first job at a closed rate gate until the gate opens. ``None`` if the job
    has no rate, or waits for its own ``eta``.

    A record does not say who delayed a job. One that a worker has had may also have asked for it.
    """
    rates = "; ".join(_rate(job, each, now) for each in limits if each.rates)
    if not rates or waits_for_eta(job, now):
        return None
    if job.state is JobState.RETRYING:
        return Finding("rate_limited", f"that may include a wait for its rate limit: {rates}")
    wait = format_duration(job.visible_at - now)
    if job.worker is None and job.started_at is None:
        return Finding("rate_limited", f"it is next in line, and can start in {wait}: {rates}")
    text = f"it can start in {wait}, after a delay that it asked for or as the next in line"
    return Finding("rate_limited", f"{text}: {rates}")


def waits_for_eta(job: JobRecord, now: float) -> bool:
    """Whether the job's own ``eta`` is still to come, or cannot be read."""
    envelope = try_load(job.envelope)
    return envelope is None or (envelope.eta or 0.0) > now


def _rate(job: JobRecord, limit: AppliedLimit, now: float) -> str:
    if not limit.rates:
        return f"{_subject(job, limit)} has no rate, and waits only for cool-downs"
    rates = " and ".join(format_rates(limit.rates))
    text = f"the rate limit of {_subject(job, limit)} is {rates}{_set_by(limit, now)}"
    templates = limit.shown.templates[1:]
    costs = [
        f"{format_number(cost)} {cost_label(template, templates)}"
        for template, cost in zip(templates, limit.shown.costs, strict=False)
    ]
    return f"{text}, and this job costs {' and '.join(costs)}" if costs else text


def _set_by(limit: AppliedLimit, now: float) -> str:
    """Who and when are encrypted with a key's override."""
    authors = [
        f" by {printable_line(each.by)} {format_duration(now - each.at)} ago"
        for each in limit.overrides
        if each.by
    ]
    return f" (overridden{', and'.join(authors)})" if limit.overrides else ""


def _subject(job: JobRecord, limit: AppliedLimit) -> str:
    key = limit.gate.partition(":")[2]
    shared = {f"task:{job.task}": f"task {job.task}", f"queue:{job.queue}": f"queue {job.queue}"}
    return shared.get(key) or f"key {_key(limit)}"


def _key(limit: AppliedLimit) -> str:
    return printable_line(shortened(limit.shown.key, MAX_KEY))
