"""Find the jobs that a retry of a workflow has to bring back, or why it cannot finish."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from taskmq.base.slices import pages_of
from taskmq.errors import ConfigError
from taskmq.jobs.envelope import try_load
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport
from taskmq.transport.documents import workflow_plans
from taskmq.transport.job_states import PAGE, WITHOUT_VALUES, all_pages, states_of
from taskmq.transport.revival import unmet

__all__ = ["Revival", "has_other_dead_letters", "plan_revival", "with_stale_losses"]

LOST = tuple(TERMINAL - {JobState.SUCCEEDED})
BY_WORKFLOW = "workflow"
STOP_TIMEOUT, STOP_INTERVAL = 10.0, 0.05
"""How long and how often a retry looks for the end of cancelled jobs that are still running."""


@dataclass(frozen=True)
class Revival:
    """What a retry does to the lost jobs of a workflow. The lists are in store order."""

    letters: list[JobRecord]
    """The dead letters to replay."""
    jobs: list[JobRecord]
    """The expired, cancelled and skipped jobs to revive before that."""
    obstacle: str
    """Why the workflow would still not finish, if there is a reason."""


def plan_revival(
    store: Transport, workflow: str, is_retried: Callable[[JobRecord], bool]
) -> Revival:
    """``is_retried`` selects among the dead letters and expired jobs. Cancelled jobs come back once
    no other failure is left. Raises `ConfigError` if jobs that the retry needs are gone."""
    lost = _lost_jobs(store, workflow)
    failures = [job for job in lost.values() if job.state in (JobState.FAILED, JobState.EXPIRED)]
    retried = {job.id for job in failures if is_retried(job)}
    left = {job.id for job in failures} - retried
    stays_cancelled = any(job.state is JobState.FAILED for job in map(lost.__getitem__, left))
    letters = [job for job in failures if job.id in retried and job.state is JobState.FAILED]
    _check_plan(store, workflow, lost)
    awaited = _unmet(store, [job.id for job in lost.values() if job.state is not JobState.FAILED])
    if awaited is None:
        ended = (job for job in lost.values() if job.state in (JobState.EXPIRED, JobState.REVOKED))
        return Revival(letters, [], next((_describe(job) for job in ended), ""))
    obstacles = _lost_outside(store, workflow, lost, awaited)
    for job in lost.values():
        if job.state is JobState.REVOKED and job.revoked_by != BY_WORKFLOW:
            obstacles[job.id] = _describe(job)
        elif job.state is JobState.REVOKED and stays_cancelled:
            left.add(job.id)
        elif job.state is JobState.SKIPPED and not awaited[job.id]:
            left.add(job.id)  # an error handler that was not needed
    left = _with_dependents(left | obstacles.keys(), awaited)
    jobs = [job for job in lost.values() if job.id in awaited and job.id not in left]
    return Revival(letters, jobs, next(iter(obstacles.values()), ""))


def has_other_dead_letters(store: Transport, workflow: str, replayed: set[str]) -> bool:
    """Whether a workflow is whole, and a later replay will bring back its other jobs. It is cheap,
    so that dead letters can be replayed one by one."""
    dead = replace(WITHOUT_VALUES, workflow=workflow, dead=True, limit=len(replayed) + 1)
    if all(job.id in replayed for job in store.find(dead)):
        return False
    return all(states_of(store, [head.result for head in workflow_plans.heads(store, [workflow])]))


def with_stale_losses(
    store: Transport, letters: Sequence[JobRecord], others: Sequence[JobRecord]
) -> set[str]:
    """The dead letters that ran with a `LostJob` for dependencies which may now supply a result.
    ``others`` come back with the letters."""
    envelopes = (try_load(job.envelope) for job in letters if b'"finished"' in job.envelope)
    ids = [each.id for each in envelopes if each and each.run_if == "finished"]
    awaited = _unmet(store, ids) or {}
    needed = {each for needs in awaited.values() for each in needs}
    usable = {job.id for job in (*letters, *others)}
    for page in pages_of(list(needed - usable), PAGE):
        jobs = filter(None, store.get(page))
        usable.update(job.id for job in jobs if job.state not in TERMINAL or job.result is not None)
    return {job_id for job_id, needs in awaited.items() if needs and usable.issuperset(needs)}


def _lost_jobs(store: Transport, workflow: str) -> dict[str, JobRecord]:
    """The jobs that did not succeed, once those that the failure has cancelled have stopped."""
    members = replace(WITHOUT_VALUES, workflow=workflow)
    stopping = replace(members, states=(JobState.RUNNING,), stopping=True)
    deadline = time.monotonic() + STOP_TIMEOUT
    while jobs := [job for job in store.find(stopping) if job.revoked_by == BY_WORKFLOW]:
        if time.monotonic() >= deadline:
            raise ConfigError(
                f"workflow {workflow} cannot be retried yet: job {jobs[0].id} ({jobs[0].task}) was "
                "cancelled and is still running. Try again when it has ended"
            )
        time.sleep(STOP_INTERVAL)
    return {job.id: job for job in all_pages(store, replace(members, states=LOST))}


def _unmet(store: Transport, job_ids: Sequence[str]) -> dict[str, list[str]] | None:
    awaited: dict[str, list[str]] = {}
    for page in pages_of(job_ids, PAGE):
        if (found := unmet(store, page)) is None:
            return None
        awaited.update(zip(page, found, strict=True))
    return awaited


def _check_plan(store: Transport, workflow: str, lost: Mapping[str, JobRecord]) -> None:
    """Raise `ConfigError` if a node that waited for a lost job was deleted."""
    plan = workflow_plans.load(store, workflow) if lost else None
    if plan is None:
        return
    # A plan of 0.5.0 has no ``run_anyway``. Its error handlers are neither ends nor awaited.
    needed = {plan.nodes[place].id for node in plan.nodes for place in node.after}
    needed |= {plan.result, *plan.other_ends}
    needed -= {*plan.run_anyway, *lost}
    later = [
        node
        for node in plan.nodes
        if node.id in needed and any(plan.nodes[place].id in lost for place in node.after)
    ]
    for node, job in zip(later, states_of(store, [node.id for node in later]), strict=True):
        if job is None:
            raise _incomplete(workflow, f"its node {node.name!r}")


def _lost_outside(
    store: Transport, workflow: str, lost: Mapping[str, JobRecord], awaited: Mapping[str, list[str]]
) -> dict[str, str]:
    """Describe the lost jobs outside the workflow that its jobs wait for. Raises `ConfigError` if
    a dependency, or a result that has yet to be passed on, was deleted."""
    ids = list({each for needs in awaited.values() for each in needs} - lost.keys())
    obstacles = {}
    for job_id, job in zip(ids, states_of(store, ids), strict=True):
        if job is None:
            raise _incomplete(workflow, f"job {job_id}, which it waits for,")
        if job.state in LOST:
            obstacles[job_id] = _describe(job)
        elif job.state is JobState.SUCCEEDED and _is_lost_input(store, job_id, awaited):
            raise _incomplete(workflow, f"the result of job {job_id}")
    return obstacles


def _is_lost_input(store: Transport, job_id: str, awaited: Mapping[str, list[str]]) -> bool:
    """A worker of 0.5.0 passes no result to a revoked job. The success may also be new."""
    (job,) = store.get([job_id])
    if job is not None and job.result is not None:
        return False
    dependents = [each for each, needs in awaited.items() if job_id in needs]
    return any(job_id in needs for needs in (_unmet(store, dependents) or {}).values())


def _with_dependents(job_ids: set[str], awaited: Mapping[str, list[str]]) -> set[str]:
    dependents = defaultdict(list)
    for job_id, needs in awaited.items():
        for each in needs:
            dependents[each].append(job_id)
    found, pending = set(job_ids), list(job_ids)
    while pending:
        new = [each for each in dependents[pending.pop()] if each not in found]
        found.update(new)
        pending += new
    return found


def _describe(job: JobRecord) -> str:
    by = f" by {job.revoked_by}" if job.state is JobState.REVOKED and job.revoked_by else ""
    return f"job {job.id} ({job.task}) is {job.state}{by}"


def _incomplete(workflow: str, missing: str) -> ConfigError:
    return ConfigError(
        f"workflow {workflow} cannot be retried: {missing} is no longer stored. Nothing was "
        "changed. Submit the remaining work again, and delete the dead letters"
    )
