"""Dependencies on jobs that were submitted earlier: the option ``after``."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from taskmq.errors import UnknownDependency
from taskmq.jobs.envelope import Dependency, Envelope, Sealed
from taskmq.records import JobRecord
from taskmq.states import JobState

from . import Transport
from .documents import aliases, workflow_plans
from .documents.added_jobs import added_jobs
from .job_states import states_of

__all__ = [
    "check_known",
    "has_earlier_jobs",
    "names_earlier_jobs",
    "outside_ids",
    "unmet_added_jobs",
    "with_added_jobs",
    "with_stored_ids",
]

HAS_OPTION = "taskmq.after"
"""The header of a workflow's job that also waits for jobs outside of the workflow."""


def outside_ids(batch: Sequence[Sealed]) -> list[str]:
    """The ids that the jobs of a batch wait for, apart from those of the batch."""
    own = {job.envelope.id for job in batch}
    return sorted({each.job for job in batch for each in job.envelope.after} - own)


def with_stored_ids(batch: Sequence[Sealed], stored_as: Mapping[str, str]) -> list[Sealed]:
    """Make the jobs wait for the job that a call was matched with, in place of that call's id."""
    changed = list(batch)
    for index, job in enumerate(batch):
        if any(each.job in stored_as for each in job.envelope.after):
            after = (
                replace(one, job=stored_as.get(one.job, one.job)) for one in job.envelope.after
            )
            envelope = replace(job.envelope, after=tuple(after))
            changed[index] = Sealed(envelope, msgspec.json.encode(envelope), job.capacity)
    return changed


def names_earlier_jobs(batch: Sequence[Sealed]) -> bool:
    """Whether a job may have the option. A pattern has no other dependencies."""
    for job in batch:  # noqa: SIM110  # every submit asks, and a generator is slower
        if job.envelope.after and (job.pattern or job.envelope).after:
            return True
    return False


def with_added_jobs(store: Transport, batch: Sequence[Sealed]) -> Sequence[Sealed]:
    """Make the jobs also wait for those that their earlier jobs have added so far."""
    if not (ids := outside_ids(batch)):
        return batch
    records = dict(zip(ids, states_of(store, ids, with_envelopes=True), strict=True))
    awaited: dict[str, list[str]] = {one: [] for one in _deleted_ends(store, records)}
    for one, job in records.items():
        if unmet := _unmet(added_jobs(store, [job])):
            awaited[one] = [one, *(each.id for each in unmet)]
    return [_waiting_for(job, awaited, records) for job in batch]


def _waiting_for(job: Sealed, awaited: Mapping[str, list[str]], outside: Container[str]) -> Sealed:
    envelope = job.envelope
    if earlier := [each for each in envelope.after if each.job in outside and each.into is None]:
        ids = dict.fromkeys(one for each in earlier for one in awaited.get(each.job, [each.job]))
        own = [each for each in envelope.after if each.job not in outside or each.into is not None]
        envelope = replace(envelope, after=(*own, *map(Dependency, ids)))
        if envelope.workflow is not None:
            envelope = replace(envelope, headers={**envelope.headers, HAS_OPTION: True})
    if envelope == job.envelope:
        return job
    return Sealed(envelope, msgspec.json.encode(envelope), job.capacity)


def _deleted_ends(store: Transport, records: Mapping[str, JobRecord | None]) -> set[str]:
    """The unknown ids that are final jobs of a workflow whose result is still stored."""
    unknown = {one for one, job in records.items() if job is None}
    workflows = {job.workflow for job in records.values() if job and job.workflow and unknown}
    plans = filter(None, (workflow_plans.load(store, each) for each in workflows))
    return unknown & {one for plan in plans if records.get(plan.result) for one in plan.other_ends}


def _unmet(jobs: Iterable[JobRecord]) -> list[JobRecord]:
    return [job for job in jobs if job.state is not JobState.SUCCEEDED]


def has_earlier_jobs(envelope: Envelope) -> bool:
    """Whether a stored job with dependencies may have the option, and needs them to succeed."""
    has_option = envelope.workflow is None or HAS_OPTION in envelope.headers
    return has_option and envelope.run_if == "succeeded"


def unmet_added_jobs(store: Transport, envelope: Envelope) -> list[JobRecord]:
    """For a job that is about to start: those that `with_added_jobs` has come too early to see."""
    ids = [each.job for each in envelope.after if each.into is None]
    added = added_jobs(store, states_of(store, ids, with_envelopes=True)) if ids else []
    return [] if any(job.id == envelope.id for job in added) else _unmet(added)


def check_known(
    batch: Sequence[Sealed], pending: Callable[[Sequence[str]], Iterable[str]], store: Transport
) -> None:
    """For a batch that is stored later: raise `UnknownDependency` now. ``pending`` selects the ids
    that are on their way to the store, and so is asked first."""
    ids = outside_ids(batch)
    if not (ids := sorted(set(ids).difference(pending(ids)))):
        return
    records = dict(zip(ids, states_of(store, ids, with_envelopes=True), strict=True))
    deleted = _deleted_ends(store, records)
    ids = [job_id for job_id, job in records.items() if job is None and job_id not in deleted]
    if unknown := set(ids) - aliases.jobs_of(store, ids).keys():
        raise UnknownDependency(
            f"after= names job {min(unknown)}, which is unknown or was deleted; nothing was stored"
        )
