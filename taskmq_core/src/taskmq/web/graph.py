"""Lay out a workflow in columns by depth, with each large fan-out collapsed into one box."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from math import inf

from taskmq.admin.jobs import dependencies_of
from taskmq.execution.builtin_tasks import COLLECT
from taskmq.jobs.ids import origin_of
from taskmq.records import JobRecord
from taskmq.transport.documents.added_jobs import lost_envelope
from taskmq.transport.documents.workflow_plans import Plan

__all__ = ["Box", "Edge", "Graph", "graph_of"]

WIDTH, HEIGHT, COLUMN, ROW, MARGIN = 200, 60, 260, 78, 12
STACK = 5
"""How far the second rectangle of a collapsed box sticks out, to the right and below."""
CLEARANCE = 7
"""An edge passes this far above a box."""
MAX_SIBLINGS = 4
"""More jobs of one task in one column are collapsed."""
MAX_BOXES = 300
URGENCY = ("FAILED", "RUNNING", "RETRYING", "QUEUED", "WAITING", "EXPIRED", "REVOKED", "SKIPPED")
"""A collapsed box takes the first of these states that one of its jobs has."""


@dataclass(frozen=True)
class Box:
    """One job, or several of one task. ``job`` is the one that most needs attention."""

    label: str
    job: str
    state: str
    size: int
    counts: dict[str, int]
    x: int
    y: int


@dataclass(frozen=True)
class Edge:
    """``source`` and ``target`` are positions in `Graph.boxes`; ``path`` is SVG path data."""

    source: int
    target: int
    inferred: bool
    path: str


@dataclass(frozen=True)
class Graph:
    boxes: list[Box]
    edges: list[Edge]
    width: int
    height: int
    omitted: int
    """Boxes beyond `MAX_BOXES`."""


@dataclass(frozen=True)
class _Node:
    id: str
    name: str
    task: str
    state: str
    after: Sequence[str]
    inferred: bool = False


def graph_of(plan: Plan, jobs: Sequence[JobRecord]) -> Graph:
    nodes = _nodes(plan, jobs)
    groups = _groups(nodes)
    shown = groups[:MAX_BOXES]
    heights = Counter(depth for depth, _ in shown)
    tallest = max(heights.values(), default=0)
    columns: dict[int, range] = {}  # the top of each box, by the column's x
    for depth, count in heights.items():
        top = MARGIN + (tallest - count) * ROW // 2
        columns[MARGIN + depth * COLUMN] = range(top, top + count * ROW, ROW)
    corners = [(x, y) for x, tops in columns.items() for y in tops]
    boxes = [_box(members, *corner) for (_, members), corner in zip(shown, corners, strict=True)]
    places = {node.id: place for place, (_, members) in enumerate(shown) for node in members}
    links = {
        (places[parent], places[node.id]): node.inferred
        for node in nodes.values()
        for parent in node.after
        if parent in places and node.id in places
    }
    edges = [
        Edge(a, b, inferred, _path(boxes[a], boxes[b], columns))
        for (a, b), inferred in links.items()
        if boxes[a].x < boxes[b].x  # Inferred edges can form a cycle.
    ]
    width = max((box.x for box in boxes), default=0) + WIDTH + MARGIN
    height = max((box.y for box in boxes), default=0) + HEIGHT + STACK + MARGIN
    return Graph(boxes, edges, width, height, len(groups) - len(shown))


def _nodes(plan: Plan, jobs: Sequence[JobRecord]) -> dict[str, _Node]:
    states = {job.id: job.state.value for job in jobs}
    nodes = {}
    for node in plan.nodes:
        after = [plan.nodes[place].id for place in node.after]
        nodes[node.id] = _Node(node.id, node.name, node.task, states.get(node.id, "UNKNOWN"), after)
    ended = sorted((job.finished_at, job.id) for job in jobs if job.finished_at is not None)
    for job in jobs:
        if job.id in nodes:
            continue
        after, inferred = dependencies_of(job), False
        if not after and origin_of(job.id) != job.id:
            after = [origin_of(job.id)]
        elif lost_envelope(job) and job.deliveries == 1 and job.visible_at > job.enqueued_at:
            # A success loses its envelope, but it became visible when its last dependency ended.
            place = bisect_right(ended, job.visible_at, key=lambda each: each[0])
            earlier = [job_id for _, job_id in ended[max(0, place - 2) : place] if job_id != job.id]
            after, inferred = earlier[-1:], True
        nodes[job.id] = _Node(job.id, job.task, job.task, job.state.value, after, inferred)
    _link_added_jobs(nodes, jobs, {node.id for node in plan.nodes})
    return nodes


def _link_added_jobs(nodes: dict[str, _Node], jobs: Sequence[JobRecord], planned: set[str]) -> None:
    """Put the jobs that a node has added at run time between that node and its dependents."""
    added: dict[str, list[JobRecord]] = {}
    for job in jobs:
        if job.id not in planned and (origin := origin_of(job.id)) != job.id:
            added.setdefault(origin, []).append(job)
    results = {job.delegated_to for job in jobs if job.deliveries and job.delegated_to}
    replaced = {job.id for job in jobs if job.delegated_to in results}
    last: dict[str, list[str]] = {}
    for origin, members in added.items():
        stored_together: dict[float, list[JobRecord]] = {}
        for job in members:
            siblings = stored_together.setdefault(job.enqueued_at, [])
            if job.id in results and lost_envelope(job):  # its success has deleted its dependencies
                inputs = [e.id for e in siblings if (e.finished_at or inf) <= job.visible_at]
                after = inputs or nodes[job.id].after
                is_inferred = bool(inputs) and job.task != COLLECT
                nodes[job.id] = replace(nodes[job.id], after=after, inferred=is_inferred)
            siblings.append(job)
        if origin in planned or origin in replaced:
            inner = {parent for job in members for parent in nodes[job.id].after}
            last[origin] = [job.id for job in members if job.id not in inner][-MAX_BOXES:]
    for name, node in nodes.items():
        own = origin_of(name)
        after = [e for p in node.after for e in (last[p] if p != own and last.get(p) else [p])]
        nodes[name] = replace(node, after=after)


def _groups(nodes: dict[str, _Node]) -> list[tuple[int, list[_Node]]]:
    """The members of each box with its depth, from left to right."""
    parents = {name: [p for p in node.after if p in nodes] for name, node in nodes.items()}
    try:
        order = list(TopologicalSorter(parents).static_order())
    except CycleError:  # edges inferred from equal instants
        order = list(nodes)
    depths: dict[str, int] = {}
    for name in order:
        depths[name] = max((depths.get(parent, 0) + 1 for parent in parents[name]), default=0)
    siblings: dict[tuple[int, str], list[_Node]] = {}
    for node in nodes.values():
        siblings.setdefault((depths[node.id], node.task), []).append(node)
    groups: list[tuple[int, list[_Node]]] = []
    for (depth, _), members in siblings.items():
        is_large = len(members) > MAX_SIBLINGS
        groups += [(depth, members)] if is_large else [(depth, [node]) for node in members]
    return sorted(groups, key=lambda group: group[0])


def _box(members: list[_Node], x: int, y: int) -> Box:
    counts = Counter(node.state for node in members)
    state = next((each for each in URGENCY if each in counts), members[0].state)
    first = next(node for node in members if node.state == state)
    label = first.name if len(members) == 1 else first.task
    return Box(label, first.id, state, len(members), dict(counts), x, y)


def _path(source: Box, target: Box, columns: dict[int, range]) -> str:
    """An edge bends only between columns, and crosses a column in a gap between its boxes."""
    y, end = source.y + HEIGHT // 2, target.y + HEIGHT // 2
    steps = [f"M{source.x + WIDTH} {y}"]
    wanted = (y + end) // 2
    for x in range(source.x + COLUMN, target.x + 1, COLUMN):
        wanted = end if x == target.x else _nearest_gap(columns.get(x, range(0)), wanted)
        if wanted != y:
            start = x - COLUMN + WIDTH + STACK
            middle = (start + x) // 2
            steps.append(f"H{start} C{middle} {y} {middle} {wanted} {x} {wanted}")
            y = wanted
    return " ".join([*steps, f"H{target.x}"])


def _nearest_gap(tops: range, y: int) -> int:
    """The height nearest to ``y`` at which a line misses the boxes of a column."""
    row, offset = divmod(y - tops.start + CLEARANCE, ROW)
    if not 0 <= row < len(tops):
        return y
    return tops[row] - CLEARANCE + (ROW if offset > ROW // 2 else 0)
