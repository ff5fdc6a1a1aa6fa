"""Tell an operator which jobs an action takes, and what else it ends."""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import islice

from msgspec.structs import replace

from taskmq.base.slices import pages_of
from taskmq.base.text import counted, shortened
from taskmq.jobs.envelope import try_load
from taskmq.records import JobFilter, JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport, keeps_jobs
from taskmq.transport.job_states import PAGE, WITHOUT_VALUES, all_pages
from taskmq.transport.revival import unmet

from .blockers import blocked_by_letters
from .jobs import dependencies_of

__all__ = [
    "FINGERPRINT",
    "MAX_LISTED",
    "by_task",
    "effect_of_deleting",
    "effect_of_ending",
    "effect_of_purge",
    "fingerprint",
    "unstarted_ids",
]

FINGERPRINT = 12
"""Characters of a `fingerprint`."""
MAX_NAMES = 5
MAX_LISTED = 100_000
"""Jobs that are read for one question."""
UNCOUNTED = "This also skips any jobs that depend on them."


def fingerprint(job: JobRecord) -> str:
    """Identifies a job as it was shown. A dead letter that was replayed and has failed again gets
    another, and so does a parked job that was edited."""
    version = job.finished_at if job.dead_reason else job.parked_reason and job.attempt
    text = f"{job.id} {version}"
    digest = hashlib.blake2b(text.encode(errors="replace"), digest_size=FINGERPRINT // 2)
    return digest.hexdigest()


def by_task(jobs: Iterable[JobRecord]) -> str:
    """Such as ``Tasks: shop.charge (10), shop.mail (2).``; empty without jobs."""
    names = _tally(job.task for job in jobs)
    return names and f"Tasks: {names}."


def effect_of_ending(store: Transport, ids: Collection[str]) -> str:
    """Names the other jobs that are skipped if these are revoked or deleted; empty for none."""
    if not (ids and _has_waiting_jobs(store)):
        return ""
    wanted = JobFilter(states=(JobState.WAITING,), with_results=False)
    waiting = list(islice(all_pages(store, wanted), MAX_LISTED))
    skipped = _dependents(store, waiting, set(ids))
    is_complete = len(waiting) < MAX_LISTED
    if not skipped:
        return "" if is_complete else UNCOUNTED
    count = f"{'' if is_complete else 'at least '}{counted(len(skipped), 'dependent job')}"
    return f"This also skips {count}, by queue: {_tally(job.queue for job in skipped)}."


def unstarted_ids(store: Transport, queue: str) -> list[str]:
    """The jobs that a purge would delete, up to one more than `MAX_LISTED`."""
    wanted = replace(WITHOUT_VALUES, queue=queue, states=(JobState.QUEUED, JobState.RETRYING))
    return [job.id for job in islice(all_pages(store, wanted), MAX_LISTED + 1)]


def effect_of_purge(store: Transport, queue: str) -> str:
    """`effect_of_ending` for the jobs that a purge deletes."""
    if not _has_waiting_jobs(store):
        return ""
    ids = unstarted_ids(store, queue)
    return effect_of_ending(store, ids) if len(ids) < MAX_LISTED else UNCOUNTED


def effect_of_deleting(store: Transport, letters: Sequence[JobRecord], now: float) -> str:
    """Counts the workflows that lose a dead letter, and the held jobs that are released."""
    workflows = len({letter.workflow for letter in letters if letter.workflow})
    held = sum(each.count for each in blocked_by_letters(store, letters, now).values())
    effects = (
        workflows and f"{counted(workflows, 'workflow')} can then no longer be retried.",
        held and f"At least {counted(held, 'held job')} of their ordered keys will then run.",
    )
    return " ".join(effect for effect in effects if effect)


def _has_waiting_jobs(store: Transport) -> bool:
    return keeps_jobs(store) and any(each.waiting for each in store.stats())


def _dependents(store: Transport, waiting: Sequence[JobRecord], ended: set[str]) -> list[JobRecord]:
    """Direct and indirect ones, without those that run whatever their dependencies do."""
    waiting_for = defaultdict(list)
    for page in pages_of([job for job in waiting if _needs_success(job)], PAGE):
        needs = unmet(store, [job.id for job in page]) or map(dependencies_of, page)
        for job, dependencies in zip(page, needs, strict=True):
            for dependency in {*dependencies, job.delegated_to}:
                waiting_for[dependency].append(job)
    found, pending = [], list(ended)
    while pending:
        for job in waiting_for.pop(pending.pop(), ()):
            if job.id not in ended:
                ended.add(job.id)
                pending.append(job.id)
                found.append(job)
    return found


def _needs_success(job: JobRecord) -> bool:
    envelope = try_load(job.envelope)
    return envelope is None or envelope.run_if == "succeeded" or job.delegated_to is not None


def _tally(names: Iterable[str]) -> str:
    counts = Counter(names)
    shown = [f"{shortened(name, 100)} ({count:,})" for name, count in counts.most_common(MAX_NAMES)]
    rest = len(counts) - len(shown)
    return ", ".join(shown) + (f" and {rest:,} more" if rest else "")
