"""Follow up a revocation: find the jobs that an id stands for, and release what they hold."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from taskmq.jobs.deliveries import DEDUP_PREFIX
from taskmq.jobs.envelope import try_load
from taskmq.jobs.ids import origin_of
from taskmq.jobs.key_scopes import dedup_claim
from taskmq.states import JobState
from taskmq.transport import Transport, known_capabilities
from taskmq.transport.documents import step_records, workflow_plans
from taskmq.transport.documents.declarations import copy_id
from taskmq.transport.job_states import WITHOUT_VALUES, all_pages, states_of

from .control import OPEN

__all__ = ["jobs_behind", "release_revoked"]

CHAINS = ("chain", "chord")
"""The names of the workflows whose handle has the id of their last job."""


def release_revoked(store: Transport, job_ids: Sequence[str], *, terminate: bool = False) -> None:
    """Revoke the awaited children of revoked jobs, and theirs. Release the dedup keys of all that
    are not running. Raises `TransportError`."""
    while job_ids:
        started = [job for job in store.get(job_ids) if job is not None and job.started_at]
        revoked: list[str] = []
        for job in started:
            envelope = try_load(job.envelope) if job.state is JobState.REVOKED else None
            if envelope is not None and envelope.dedup is not None:
                store.surrender(DEDUP_PREFIX + dedup_claim(envelope), job.id)
                store.surrender(DEDUP_PREFIX + envelope.dedup, job.id)  # as 0.5.0 stored it
            children = step_records.read(store, job.id).awaited_children()
            if job.delegated_to == copy_id(job.id):
                children = [copy_id(job.id)]
            if children:
                answers = store.revoke(children, terminate=terminate, by=f"job {job.id}")
                revoked += [child for child, done in zip(children, answers, strict=True) if done]
        job_ids = revoked


def jobs_behind(store: Transport, ids: Sequence[str]) -> Iterator[tuple[str, list[str]]]:
    """Each id that stands for other jobs too, with those that are unfinished."""
    if not known_capabilities(store).workflows:
        return
    jobs = dict(zip(ids, states_of(store, ids), strict=True))
    names = {id if job is None else job.workflow for id, job in jobs.items()}
    wanted = [name for name in names if name is not None]
    heads = {head.id: head for head in workflow_plans.heads(store, wanted)} if wanted else {}
    for id, job in jobs.items():
        head = heads.get(id if job is None else job.workflow or "")
        if head and (job is None or (head.result == id and head.name in CHAINS)):
            yield id, _unfinished(store, head.id)
        elif job and job.deliveries and job.delegated_to not in (None, copy_id(id)):
            members = _unfinished(store, job.workflow or id)
            yield id, [each for each in members if origin_of(each) == id != each]


def _unfinished(store: Transport, workflow: str) -> list[str]:
    wanted = replace(WITHOUT_VALUES, workflow=workflow, states=OPEN)
    return [job.id for job in all_pages(store, wanted)]
