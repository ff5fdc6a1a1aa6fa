"""Track dependencies between jobs.

Traversals use a work list instead of recursion, so a chain of 100,000 jobs needs no stack.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator

from taskmq.codec import Payload
from taskmq.jobs.envelope import Sealed
from taskmq.records import Loss
from taskmq.states import TERMINAL, Event, JobState
from taskmq.transport import MOST_READIED
from taskmq.transport.revival import REVIVABLE

from .job import Edge, Job
from .store import Store

__all__ = [
    "LOST",
    "delegate",
    "join",
    "link",
    "pass_failure",
    "propagate",
    "reroute",
    "restore",
    "revive",
    "unmet",
]

LOST = TERMINAL - {JobState.SUCCEEDED}
MAY_RUN = frozenset({JobState.WAITING, *REVIVABLE}) - {JobState.FAILED}
"""The states in which a job receives the success of a dependency."""


def link(store: Store, added: Iterable[Job], now: float) -> None:
    """Connect new jobs with those they wait for, some of which may have ended already."""
    waiting = [job for job in added if job.edges]
    for job in waiting:
        for dependency in job.edges:
            store.dependents.setdefault(dependency, []).append(job.id)
    ended = _Ended()
    for job in waiting:
        # Check every edge even after the job is skipped, since a replay may make it wait again.
        for dependency in job.edges:
            _update_dependent(store, store.jobs[dependency], job, ended, now)
        _walk(store, ended, now)


def propagate(store: Store, jobs: Iterable[Job], now: float, result: Payload | None = None) -> None:
    """Update the direct and indirect dependents of jobs that have ended or are being deleted.

    Deletion counts as a failure. ``result`` is the result of a job that succeeded.
    """
    ended = _Ended((job, result) for job in jobs)
    _walk(store, ended, now)


def pass_failure(store: Store, job_id: str, job: Job | None, to: Iterable[Job], now: float) -> None:
    """Update some dependents of a lost job. ``job`` is ``None`` if it was deleted."""
    ended = _Ended()
    for dependent in to:
        edge = dependent.edges.get(job_id)
        if edge is not None and not edge.met and dependent.state is JobState.WAITING:
            _take(store, job, None, dependent, edge, ended, now)
    _walk(store, ended, now)


def restore(store: Store, job: Job, now: float) -> None:
    """After a replay, make the dependents wait for the job again, including skipped ones."""
    restored = [job]
    while restored:
        returned = restored.pop()
        for dependent, edge in _dependents(store, returned):
            if dependent.state is JobState.WAITING and edge.loss is not None:
                edge.met, edge.loss = False, None
                dependent.pending += 1
            if dependent.state is not JobState.SKIPPED or _can_never_run(store, dependent):
                continue
            dependent.finished_at = None
            store.move(dependent, Event.DEPENDENCY_REPLAYED, now)
            restored.append(dependent)


def unmet(job: Job | None) -> list[str]:
    """See `taskmq.transport.revival.Reviving.unmet`."""
    if job is None or job.state is JobState.SUCCEEDED:
        return []
    return [job_id for job_id, edge in job.edges.items() if not edge.met or edge.loss is not None]


def revive(store: Store, job_id: str, envelope: Sealed | None, now: float) -> bool:
    """See `taskmq.transport.revival.Reviving.revive`."""
    job = store.jobs.get(job_id)
    if job is None or job.state not in REVIVABLE:
        return False
    if envelope is not None:
        store.replace(job, envelope, now)
    if job.state is JobState.FAILED:
        job.add_history(Event.REPLAY, now)
    if job.delegated_to is None:
        job.reset_for_replay(now)
    else:
        job.clear_revocation()
        job.finished_at = job.expires_at = None
    awaited = unmet(job)
    job.pending = len(awaited)
    store.move(job, Event.REVIVE, now)
    restore(store, job, now)
    ended = _Ended()
    for dependency in awaited:
        edge = job.edges[dependency]
        edge.met, edge.loss = False, None
        if (needed := store.jobs.get(dependency)) and needed.state is JobState.SUCCEEDED:
            _take(store, needed, needed.result, job, edge, ended, now)
    if not awaited:
        _advance(store, job, ended, now)
    _walk(store, ended, now)
    return True


def join(store: Store, job: Job, spawned: Iterable[str], now: float) -> None:
    """Make the dependents of a job also wait for the jobs that it has spawned.

    If a dependent has delegated to the job, that dependent's own dependents wait instead.
    """
    ids = [job_id for job_id in spawned if job_id in store.jobs]
    spawners, joined = [job], list[Job]()
    while spawners:
        spawner = spawners.pop()
        for dependent, edge in list(_dependents(store, spawner)):
            if dependent.state not in MAY_RUN or edge.met:
                continue
            if dependent.delegated_to == spawner.id:
                spawners.append(dependent)
                continue
            joined.append(dependent)
            for job_id in ids:
                if job_id not in dependent.edges:
                    dependent.edges[job_id] = Edge()
                    dependent.pending += 1
                    store.dependents.setdefault(job_id, []).append(dependent.id)
    ended = _Ended()
    for dependent in joined:
        for job_id in ids:  # it may have ended, for example by being skipped when stored
            _update_dependent(store, store.jobs[job_id], dependent, ended, now)
    _walk(store, ended, now)


def delegate(store: Store, job: Job, to: str, now: float) -> None:
    """Make a job wait for another and take over its outcome. It is skipped if that is missing."""
    store.release_inputs(job)
    job.edges, job.pending = {to: Edge()}, 1
    job.run_if, job.delegated_to, job.expires_at = "succeeded", to, None
    store.move(job, Event.DELEGATE, now)
    if to in store.jobs:
        link(store, [job], now)
    else:
        store.move(job, Event.DEPENDENCY_FAILED, now)
        propagate(store, [job], now)


def reroute(store: Store, batch: Iterable[Sealed], now: float) -> None:
    """See `taskmq.transport.Rerouting`."""
    for sealed in batch:
        job = store.jobs.get(sealed.envelope.id)
        if job is not None and job.state is JobState.WAITING:
            store.replace(job, sealed, now)


_Ended = deque[tuple[Job, Payload | None]]


def _walk(store: Store, ended: _Ended, now: float) -> None:
    while ended:
        job, result = ended.popleft()
        if job.state is not JobState.SUCCEEDED and store.defers_failure(job):
            continue
        for dependent, edge in list(_dependents(store, job)):
            if not edge.met and dependent.state in MAY_RUN:
                _take(store, job, result, dependent, edge, ended, now)
        if job.state is JobState.SUCCEEDED and job.result_ttl <= 0:
            store.delete(job)


def _update_dependent(store: Store, job: Job, dependent: Job, ended: _Ended, now: float) -> None:
    """Update a new dependent of a job that may already have ended."""
    if job.state in TERMINAL and not dependent.edges[job.id].met:
        _take(store, job, job.result, dependent, dependent.edges[job.id], ended, now)


def _take(
    store: Store,
    job: Job | None,
    result: Payload | None,
    dependent: Job,
    edge: Edge,
    ended: _Ended,
    now: float,
) -> None:
    """Update a dependent after one of its dependencies has ended."""
    has_succeeded = job is not None and job.state is JobState.SUCCEEDED
    is_waiting = dependent.state is JobState.WAITING
    if not has_succeeded and (dependent.run_if == "succeeded" or not is_waiting):
        if is_waiting:
            store.move(dependent, Event.DEPENDENCY_FAILED, now)
            ended.append((dependent, None))
        return
    edge.met = True
    dependent.pending -= 1
    if not has_succeeded:
        edge.loss = _loss(job)
    elif job and result is not None and (dependent.takes_results or dependent.delegated_to):
        edge.result = store.input_for(dependent, job.id, result)
    if is_waiting and not dependent.pending:
        _advance(store, dependent, ended, now)


def _advance(store: Store, dependent: Job, ended: _Ended, now: float) -> None:
    """Move on a waiting job whose dependencies have all ended."""
    if dependent.delegated_to:
        stored = dependent.edges[dependent.delegated_to].result
        result = None if stored is None else store.resolve(dependent.delegated_to, stored)
        store.release_inputs(dependent)
        store.move(dependent, Event.FORWARD, now)
        dependent.store_success(result)
        ended.append((dependent, result))
    elif dependent.run_if == "failed" and dependent.edges and not _has_lost(dependent):
        store.move(dependent, Event.DEPENDENCY_FAILED, now)
        ended.append((dependent, None))
    else:
        dependent.visible_at = dependent.earliest(now)
        store.move(dependent, Event.DEPENDENCIES_MET, now)
        if len(store.readied) < MOST_READIED:
            store.readied.append(dependent)


def _loss(job: Job | None) -> Loss:
    if job is None:
        return Loss(state=JobState.UNKNOWN.value)
    state = job.state if job.state in LOST else JobState.UNKNOWN
    return Loss(state=state.value, reason=job.dead_reason or "", failure=job.failure)


def _dependents(store: Store, job: Job) -> Iterator[tuple[Job, Edge]]:
    """The jobs that wait, or waited, for ``job`` and are still stored."""
    for job_id in store.dependents.get(job.id, ()):
        dependent = store.jobs.get(job_id)
        if dependent is not None and job.id in dependent.edges:
            yield dependent, dependent.edges[job.id]


def _has_lost(job: Job) -> bool:
    return any(edge.loss is not None for edge in job.edges.values())


def _can_never_run(store: Store, job: Job) -> bool:
    """Whether a skipped job stays skipped: it has a ``run_if``, or a dependency is still lost."""
    if job.run_if != "succeeded":
        return True
    if job.blocked_by and job.blocked_by in job.edges and _is_lost(store, job, job.blocked_by):
        return True
    ids = list(job.edges)
    # Search from the end that the replays have not reached, so that one search serves many.
    if job.blocked_by not in ids[len(ids) // 2 :]:
        ids.reverse()
    job.blocked_by = next((job_id for job_id in ids if _is_lost(store, job, job_id)), None)
    return job.blocked_by is not None


def _is_lost(store: Store, job: Job, dependency: str) -> bool:
    if job.edges[dependency].met:
        return False
    needed = store.jobs.get(dependency)
    return needed is None or needed.state in LOST
