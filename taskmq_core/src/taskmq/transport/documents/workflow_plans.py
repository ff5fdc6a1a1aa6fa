"""Store the graph of each submitted workflow for as long as its jobs exist."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.transport import Transport
from taskmq.transport.job_states import PAGE, WITHOUT_VALUES, states_of

__all__ = [
    "COLLECT",
    "KIND",
    "MAP",
    "NODES",
    "Head",
    "Plan",
    "PlannedNode",
    "documents_of",
    "drop",
    "heads",
    "load",
    "prune",
    "save",
]

KIND, NODES = "workflow", "workflow.nodes"
"""The document kinds of a workflow's summary and of its graph."""
COLLECT = "taskmq.collect"
"""The built-in task that joins several nodes."""
MAP = "taskmq.map"
"""The built-in task that runs a task for each item of a result."""
GRACE = 600.0
"""Seconds for which a plan without jobs is kept, because it is stored before them."""


class PlannedNode(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A job in a plan: its id, display name, task and the positions of its dependencies."""

    id: str
    name: str
    task: str
    after: tuple[int, ...] = ()
    maps: str = ""
    """For `MAP`: the task that it runs."""


class Head(msgspec.Struct, frozen=True, kw_only=True):
    """A workflow's summary, without its graph."""

    id: str
    name: str
    created_at: float
    result: str
    """The job whose result is the workflow's."""
    size: int
    """How many nodes were submitted."""


class Plan(Head, frozen=True, kw_only=True):
    """A workflow's graph as submitted. Jobs added later are found by the workflow id, and
    `taskmq.jobs.ids.origin_of` gives the node that added each."""

    nodes: tuple[PlannedNode, ...]
    other_ends: tuple[str, ...] = ()
    """The jobs besides ``result`` that the option ``after`` waits for."""
    run_anyway: tuple[str, ...] = ()
    """The jobs that a failed dependency does not skip."""


class Graph(msgspec.Struct, frozen=True, array_like=True):
    """The stored form of the nodes. Name prefixes of nested workflows are stored once each."""

    folders: tuple[str, ...]
    places: tuple[int, ...]
    """The index in ``folders`` of each node's prefix."""
    nodes: tuple[PlannedNode, ...]
    other_ends: tuple[str, ...] = ()
    run_anyway: tuple[str, ...] = ()


_decode_head = msgspec.json.Decoder(Head).decode
_decode_graph = msgspec.json.Decoder(Graph).decode
_encode = msgspec.json.Encoder().encode


def save(store: Transport, plan: Plan) -> None:
    """Store a new plan. Raises `TransportError`."""
    store.write(documents_of(plan))


def documents_of(plan: Plan) -> list[DocumentChange]:
    """The writes that store a new plan."""
    head = Head(
        id=plan.id,
        name=plan.name,
        created_at=plan.created_at,
        result=plan.result,
        size=plan.size,
    )
    parts = ((KIND, _encode(head)), (NODES, _encode(_pack(plan))))
    return [
        DocumentChange(kind=kind, name=plan.id, data=data, revision=new_id(), expected=None)
        for kind, data in parts
    ]


def load(store: Transport, workflow: str) -> Plan | None:
    """The plan of a workflow; ``None`` if there is none."""
    found = store.documents(KIND, [workflow])
    graph = store.documents(NODES, [workflow])
    if not found or not graph:
        return None
    head = msgspec.structs.asdict(_decode_head(found[0].data))
    stored = _decode_graph(graph[0].data)
    return Plan(
        **head, nodes=_unpack(stored), other_ends=stored.other_ends, run_anyway=stored.run_anyway
    )


def heads(store: Transport, workflows: Sequence[str] | None = None) -> list[Head]:
    """The summaries of these workflows or of all, newest first."""
    found = [_decode_head(document.data) for document in store.documents(KIND, workflows)]
    return sorted(found, key=lambda head: (head.created_at, head.id), reverse=True)


def drop(store: Transport, workflows: Sequence[str]) -> None:
    """Delete plans."""
    for kind in (NODES, KIND):
        changes = [
            DocumentChange(
                kind=kind,
                name=document.name,
                data=None,
                revision=new_id(),
                expected=document.revision,
            )
            for document in store.documents(kind, workflows)
        ]
        if changes:
            store.write(changes)


def prune(store: Transport, now: float, among: Sequence[Head] | None = None) -> set[str]:
    """Delete the plans that have no stored job left, and return their ids."""
    old = [h for h in (heads(store) if among is None else among) if h.created_at < now - GRACE]
    gone: set[str] = set()
    for start in range(0, len(old), PAGE):
        page = old[start : start + PAGE]
        records = states_of(store, [head.result for head in page])
        orphans = [
            head.id
            for head, record in zip(page, records, strict=True)
            if record is None and not store.find(replace(WITHOUT_VALUES, workflow=head.id, limit=1))
        ]
        if orphans:
            drop(store, orphans)
        gone.update(orphans)
    return gone


def _pack(plan: Plan) -> Graph:
    nodes = plan.nodes
    split = [node.name.rpartition("/") for node in nodes]
    folders = {folder: place for place, folder in enumerate(dict.fromkeys(f for f, _, _ in split))}
    return Graph(
        tuple(folders),
        tuple(folders[folder] for folder, _, _ in split),
        tuple(
            PlannedNode(node.id, own, node.task, node.after, node.maps)
            for node, (_, _, own) in zip(nodes, split, strict=True)
        ),
        plan.other_ends,
        plan.run_anyway,
    )


def _unpack(graph: Graph) -> tuple[PlannedNode, ...]:
    folders = [f"{folder}/" if folder else "" for folder in graph.folders]
    return tuple(
        PlannedNode(node.id, folders[place] + node.name, node.task, node.after, node.maps)
        for place, node in zip(graph.places, graph.nodes, strict=True)
    )
