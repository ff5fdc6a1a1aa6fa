"""Commands about one job or queue: ``inspect``, ``purge``."""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Sequence
from dataclasses import replace

from taskmq import App, UnknownJob
from taskmq.admin.blockers import blocked_by_letters
from taskmq.admin.bulk import MAX_LISTED, effect_of_purge, unstarted_ids
from taskmq.admin.control import revoke_in_pages, whoami
from taskmq.admin.diagnosis import Finding, blocking, diagnose
from taskmq.admin.finished_jobs import purge_finished
from taskmq.admin.job_logs import log_of
from taskmq.admin.jobs import look_up, situation_of
from taskmq.admin.masking.redaction import load_hook
from taskmq.admin.operator_ports import ONLY_IN_BACKEND, backend_record_of
from taskmq.admin.remote_workers import with_replying_workers
from taskmq.admin.step_display import shown_steps
from taskmq.base.name_advice import advice
from taskmq.base.text import counted
from taskmq.records import JobRecord, QueueStats
from taskmq.states import JobState
from taskmq.transport import keeps_jobs
from taskmq.transport.documents import aliases, progress, workflow_plans
from taskmq.transport.storage import DISPOSABLE

from .app_loading import open_store
from .exits import CommandFailed, Exit
from .job import as_document, progress_of, redaction_of, show_facts, show_history, show_log
from .names import refuse_mistyped
from .output import Printer
from .steps import show_steps

__all__ = ["confirm", "inspect", "purge"]


def inspect(arguments: argparse.Namespace) -> int:
    """Show a job's details, and why it is not running."""
    app = open_store(arguments)
    job = look_up(app.transport, arguments.job)
    now = app._runtime.clock.now()
    if job is None:
        readable, situation = None, situation_of(app.transport, None, now)
    else:
        redaction = redaction_of(app, job)
        readable = redaction.with_errors()
        situation = situation_of(app.transport, job, now, mask=redaction.limit)
        if job.state is JobState.QUEUED and not (job.worker or arguments.transport):
            workers = with_replying_workers(app.transport, situation.workers, now)
            situation = replace(situation, workers=workers or situation.workers)
    findings = diagnose(readable, situation)
    blocked = blocked_by_letters(app.transport, [job] if job else [], situation.now)
    findings += map(blocking, blocked.values())
    if job is None:
        job, findings = _alias_or_in_outbox(app, arguments.job) or (job, findings)
    if job is None and (job := backend_record_of(app._runtime.operator_ports, arguments.job)):
        findings = [Finding("backend", ONLY_IN_BACKEND)]
    if job is None:
        why = advice("inspection", arguments.job) or f": {findings[0].text}"
        raise UnknownJob(f"no job {arguments.job}{why}")
    printer = Printer(timezone=app.config.timezone)
    redaction = redaction_of(app, job)
    findings = [Finding(each.code, redaction.without_secrets(each.text)) for each in findings]
    log = log_of(app._runtime, load_hook(app.config), job)
    steps = shown_steps(job, situation.steps, redaction, arguments.steps)
    if arguments.json:
        shown = [{"code": each.code, "text": each.text} for each in findings]
        document = as_document(redaction.record())
        fields: dict[str, object] = {
            "job": document,
            "progress": progress_of(app, job),
            "findings": shown,
        }
        fields["steps"] = steps
        printer.json(fields if log is None else {**fields, "log": log.as_document()})
        return Exit.OK
    show_facts(job, printer, app)
    printer.line()
    printer.heading("How it stands" if job.finished_at is None else "How it ended")
    for finding in findings:
        printer.line(f"  {finding.text}")
    show_steps(steps, printer)
    show_history(redaction.with_errors(), printer)
    show_log(log, printer)
    return Exit.OK


def _alias_or_in_outbox(app: App, job_id: str) -> tuple[JobRecord, list[Finding]] | None:
    (job,) = app._runtime.job_store.get([job_id])
    if job is None:
        return None
    if job.id != job_id:
        text = f"job {job_id} was a duplicate: its key belongs to this job"
    elif job.failure is not None:
        text = job.failure.message
    else:
        text = "it is in the outbox, until a worker with the outbox setting relays it"
    return job, [Finding("in_outbox", text)]


def purge(arguments: argparse.Namespace) -> int:
    """Delete the waiting jobs of a queue, or finished jobs."""
    if arguments.finished:
        return _purge_finished(arguments)
    if arguments.older_than is not None or arguments.state:
        raise CommandFailed("--older-than and --state need --finished", Exit.USAGE)
    if arguments.queue is None:
        raise CommandFailed("pass --queue to delete waiting jobs, or --finished", Exit.USAGE)
    app = open_store(arguments)
    store, queue, printer = app.transport, arguments.queue, Printer()
    (depth, *_) = [*store.stats([queue]), QueueStats(queue=queue)]
    if not (count := depth.ready + depth.delayed + depth.held):
        refuse_mistyped(app, None, queue)
    is_listed = keeps_jobs(store) and not arguments.yes and count <= MAX_LISTED
    seen = set(unstarted_ids(store, queue)) if is_listed else None
    effect = effect_of_purge(store, queue)
    facts = [
        f"This includes {counted(depth.suspended, 'suspended job')}." if depth.suspended else "",
        effect,
        "Jobs that arrive until you answer are deleted too." if seen is None else "",
    ]
    confirm(arguments, f"Delete {counted(count, 'waiting job')} of queue {queue!r}?", facts=facts)
    if seen is not None and not seen.issuperset(present := unstarted_ids(store, queue)):
        ids = [job_id for job_id in present if job_id in seen]
        count = len(revoke_in_pages(store, ids, by=whoami(), ports=app._runtime.operator_ports))
        printer.line(f"{counted(count, 'job')} revoked; those that have arrived meanwhile stay")
    else:
        printer.line(f"{counted(store.purge(queue), 'job')} deleted")
    if effect:
        printer.line(effect)
    return Exit.OK


def _purge_finished(arguments: argparse.Namespace) -> int:
    app = open_store(arguments)
    states = tuple(JobState[name.upper()] for name in arguments.state or ()) or DISPOSABLE
    names = " and ".join(state.name.lower() for state in states)
    where = "every queue" if arguments.queue is None else f"queue {arguments.queue!r}"
    confirm(arguments, f"Delete the {names} jobs of {where}, with their results?")
    now = app._runtime.clock.now()
    before = now - arguments.older_than if arguments.older_than else math.inf
    count = purge_finished(app.transport, before, states, arguments.queue)
    workflow_plans.prune(app.transport, now)
    progress.prune(app.transport, now)
    aliases.prune(app.transport)
    Printer().line(f"{counted(count, 'finished job')} deleted")
    return Exit.OK


def confirm(
    arguments: argparse.Namespace,
    question: str,
    risk: str = "this permanently deletes jobs",
    facts: Sequence[str] = (),
) -> None:
    """Ask for confirmation. Raises `CommandFailed` unless the answer is yes."""
    if arguments.yes:
        return
    if not sys.stdin.isatty():
        raise CommandFailed(f"{risk}: pass --yes to confirm", Exit.USAGE)
    for fact in filter(None, facts):
        Printer(sys.stderr).line(fact)
    sys.stderr.write(f"{question} [y/N] ")
    sys.stderr.flush()
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandFailed("nothing was changed")
