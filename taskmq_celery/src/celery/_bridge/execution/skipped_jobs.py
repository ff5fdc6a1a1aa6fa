"""Find the jobs of a workflow that were skipped because some others were lost."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from taskmq import JobState, Transport
from taskmq.jobs.envelope import try_load
from taskmq.records import JobRecord
from taskmq.transport.job_states import WITHOUT_VALUES, all_pages, states_of
from taskmq_celery.message import FOLLOWERS, LINKS

__all__ = ["skipped_by"]


def skipped_by(store: Transport, workflow: str, lost: Sequence[JobRecord]) -> list[JobRecord]:
    """The skipped jobs, with their envelopes and without links.

    It goes from job to job by the header `FOLLOWERS`, and stops at those that an earlier loss has
    skipped. Only if a job lacks that header does it read the states of the whole workflow.
    """
    since = min(job.finished_at or 0.0 for job in lost)
    found: dict[str, JobRecord] = {}
    headers = list(map(_headers_of, lost))
    while headers:
        if not all(FOLLOWERS in each for each in headers):
            return _by_scan(store, workflow, lost, since)
        ids = dict.fromkeys(job for each in headers for job in each[FOLLOWERS] if job not in found)
        skipped = _skipped_since(store, states_of(store, list(ids)), since)
        found.update((job.id, job) for job in skipped)
        headers = list(map(_headers_of, skipped))
    return list(found.values())


def _by_scan(
    store: Transport, workflow: str, lost: Sequence[JobRecord], since: float
) -> list[JobRecord]:
    wanted = replace(WITHOUT_VALUES, workflow=workflow, states=(JobState.SKIPPED,))
    skipped = _skipped_since(store, all_pages(store, wanted), since)
    headers = map(_headers_of, (*lost, *skipped))
    links = {link for each in headers for link in each.get(LINKS, ((), ()))[1]}
    return [job for job in skipped if job.id not in links]


def _skipped_since(
    store: Transport, states: Iterable[JobRecord | None], since: float
) -> list[JobRecord]:
    ids = [
        job.id
        for job in states
        if job is not None and job.state is JobState.SKIPPED and (job.finished_at or 0.0) >= since
    ]
    return list(filter(None, states_of(store, ids, with_envelopes=True)))


def _headers_of(job: JobRecord) -> dict[str, Any]:
    envelope = try_load(job.envelope)
    return {} if envelope is None else envelope.headers
