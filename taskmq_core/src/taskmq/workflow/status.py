"""Compute a workflow's state, node states and critical path."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum

import msgspec
from msgspec.structs import replace

from taskmq.admin.control import paused_workflows
from taskmq.jobs.ids import origin_of
from taskmq.records import JobFilter, JobRecord, PausedWorkflow
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport
from taskmq.transport.documents.workflow_plans import Head, Plan, PlannedNode
from taskmq.transport.job_states import WITHOUT_VALUES, all_pages, states_of

__all__ = [
    "Leg",
    "NodeStatus",
    "WorkflowState",
    "WorkflowStatus",
    "has_jobs",
    "jobs_of",
    "state_of",
    "status_of",
]

UNFINISHED = tuple(s for s in JobState if s not in TERMINAL and s is not JobState.UNKNOWN)
BROKEN = (JobState.FAILED, JobState.EXPIRED)


class WorkflowState(str, Enum):
    """RUNNING or PAUSED while any job is unfinished; after that, the state of the result job.

    If that job was skipped, the state is FAILED if any job failed or expired, and REVOKED if one
    was revoked. It is UNKNOWN if that job, or the one that ended it, is no longer stored.
    """

    RUNNING = "RUNNING"
    PAUSED = "PAUSED"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"
    REVOKED = "REVOKED"
    UNKNOWN = "UNKNOWN"

    def __str__(self) -> str:
        return self.value


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a node. Instants are epoch seconds and refer to the last attempt."""

    name: str
    id: str
    task: str
    state: JobState
    after: tuple[str, ...] = ()
    """The names of its dependencies."""
    attempt: int = 0
    queued_at: float | None = None
    """When its last dependency ended."""
    started_at: float | None = None
    finished_at: float | None = None
    worker: str | None = None
    error: str = ""
    """The error of its last failed attempt, on one line."""
    added: Mapping[str, int] = {}
    """Counts by state of the jobs that this node added, directly or indirectly."""

    def seconds(self, now: float) -> float:
        """Seconds from becoming ready until it ended, or until now."""
        if self.queued_at is None:
            return 0.0
        return max(0.0, (now if self.finished_at is None else self.finished_at) - self.queued_at)


class Leg(msgspec.Struct, frozen=True, kw_only=True):
    """One node of the critical path: ``waited`` seconds for a worker, ``ran`` seconds."""

    name: str
    waited: float
    ran: float


class WorkflowStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of a workflow."""

    id: str
    name: str
    state: WorkflowState
    created_at: float
    finished_at: float | None
    done: int
    """Jobs that have ended, out of ``total``, including those added at run time."""
    total: int
    counts: Mapping[str, int]
    """The number of jobs in each state."""
    nodes: tuple[NodeStatus, ...]
    paused: PausedWorkflow | None
    """Who paused the workflow, when and why; ``None`` if it is not paused."""
    critical_path: tuple[Leg, ...]
    """The longest-running chain of dependent nodes so far."""

    @property
    def critical_seconds(self) -> float:
        return sum(leg.waited + leg.ran for leg in self.critical_path)


def jobs_of(
    store: Transport, workflow: str, *, with_envelopes: bool = False
) -> Iterator[JobRecord]:
    """The workflow's jobs in store order, without their results."""
    wanted = JobFilter(workflow=workflow, with_results=False, with_envelopes=with_envelopes)
    return all_pages(store, wanted)


def has_jobs(store: Transport, workflow: str, states: tuple[JobState, ...]) -> bool:
    """Whether the workflow has a job in one of these states."""
    return bool(store.find(replace(WITHOUT_VALUES, workflow=workflow, states=states, limit=1)))


def state_of(store: Transport, heads: Sequence[Head]) -> list[WorkflowState]:
    """The state of each workflow, from a few look-ups instead of reading all of their jobs."""
    if not heads:
        return []
    results = states_of(store, [head.result for head in heads])
    paused = {pause.workflow for pause in paused_workflows(store)}
    return [
        _state(store, head.id, result, head.id in paused)
        for head, result in zip(heads, results, strict=True)
    ]


def status_of(store: Transport, plan: Plan, now: float) -> WorkflowStatus:
    """Compute a workflow's status. Reads each job once, in pages."""
    planned = {node.id for node in plan.nodes}
    records: dict[str, JobRecord] = {}
    added: dict[str, Counter[str]] = {}
    counts: Counter[str] = Counter()
    for job in jobs_of(store, plan.id):
        counts[job.state.value] += 1
        if job.id in planned:
            records[job.id] = job
        else:
            added.setdefault(origin_of(job.id), Counter())[job.state.value] += 1
    nodes = tuple(
        _node(node, plan, records.get(node.id), added.get(node.id, {})) for node in plan.nodes
    )
    total = counts.total() + len(planned) - len(records)
    done = total - sum(counts[state.value] for state in UNFINISHED)
    ended = [node.finished_at for node in nodes if node.finished_at is not None]
    failed = any(counts[state.value] for state in BROKEN)
    revoked = bool(counts[JobState.REVOKED.value])
    paused = next((one for one in paused_workflows(store) if one.workflow == plan.id), None)
    state = WorkflowState.RUNNING if paused is None else WorkflowState.PAUSED
    return WorkflowStatus(
        id=plan.id,
        name=plan.name,
        state=state if done < total else _final_state(records.get(plan.result), failed, revoked),
        created_at=plan.created_at,
        finished_at=max(ended, default=None) if done == total else None,
        done=done,
        total=total,
        counts=dict(counts),
        nodes=nodes,
        paused=paused,
        critical_path=_critical(plan, nodes, now),
    )


def _state(
    store: Transport, workflow: str, result: JobRecord | None, is_paused: bool
) -> WorkflowState:
    if has_jobs(store, workflow, UNFINISHED):
        return WorkflowState.PAUSED if is_paused else WorkflowState.RUNNING
    decided = result is not None and result.state is not JobState.SKIPPED
    failed = not decided and has_jobs(store, workflow, BROKEN)
    revoked = not (decided or failed) and has_jobs(store, workflow, (JobState.REVOKED,))
    return _final_state(result, failed, revoked)


def _final_state(result: JobRecord | None, failed: bool, revoked: bool) -> WorkflowState:
    """The state of a finished workflow."""
    if result is None:
        return WorkflowState.FAILED if failed else WorkflowState.UNKNOWN
    if result.state in BROKEN:
        return WorkflowState.FAILED
    if result.state is JobState.SKIPPED:
        ended = WorkflowState.REVOKED if revoked else WorkflowState.UNKNOWN
        return WorkflowState.FAILED if failed else ended
    return WorkflowState(result.state.value)


def _node(
    node: PlannedNode, plan: Plan, job: JobRecord | None, added: Mapping[str, int]
) -> NodeStatus:
    after = tuple(plan.nodes[place].name for place in node.after)
    if job is None:
        return NodeStatus(
            name=node.name,
            id=node.id,
            task=node.task,
            state=JobState.UNKNOWN,
            after=after,
            added=added,
        )
    failure = job.failure
    error = "" if failure is None else f"{failure.type}: {failure.message}".removesuffix(": ")
    return NodeStatus(
        name=node.name,
        id=node.id,
        task=node.task,
        state=job.state,
        after=after,
        attempt=job.attempt,
        queued_at=_queued_at(job),
        started_at=job.started_at,
        finished_at=job.finished_at,
        worker=job.worker,
        error=error or (job.dead_reason or ""),
        added=added,
    )


def _queued_at(job: JobRecord) -> float | None:
    """When the job became ready; ``None`` if it is waiting for dependencies, or ended while
    waiting."""
    if job.started_at is not None:
        return min(job.visible_at, job.started_at)
    return job.visible_at if job.state in (JobState.QUEUED, JobState.RETRYING) else None


def _critical(plan: Plan, nodes: Sequence[NodeStatus], now: float) -> tuple[Leg, ...]:
    """Find the longest chain in one pass; nodes are in dependency order."""
    length: list[float] = []
    before: list[int | None] = []
    last: int | None
    for place, node in enumerate(nodes):
        last = max(plan.nodes[place].after, key=length.__getitem__, default=None)
        before.append(last)
        length.append(node.seconds(now) + (0.0 if last is None else length[last]))
    path: list[NodeStatus] = []
    last = max(range(len(nodes)), key=lambda place: (length[place], place), default=None)
    while last is not None:
        path.append(nodes[last])
        last = before[last]
    return tuple(_leg(node, now) for node in _without_idle(path[::-1]))


def _without_idle(path: Iterable[NodeStatus]) -> list[NodeStatus]:
    """Drop the nodes that have not started, and so have taken no time."""
    return [node for node in path if node.queued_at is not None]


def _leg(node: NodeStatus, now: float) -> Leg:
    total = node.seconds(now)
    waited = total
    if node.started_at is not None and node.queued_at is not None:
        waited = min(total, max(0.0, node.started_at - node.queued_at))
    return Leg(name=node.name, waited=waited, ran=total - waited)
