"""Convert the nodes of a graph to engine calls."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import taskmq
from taskmq import Dependency
from taskmq.call import Options
from taskmq.errors import EncodeError
from taskmq.transport.documents.workflow_plans import COLLECT
from taskmq_celery.codec import codec_name
from taskmq_celery.graph.segments import Segment
from taskmq_celery.message import (
    CHILDREN,
    ERRBACKS_TASK,
    FOLLOWERS,
    JOIN_MEMBER,
    JOINS,
    LINKS,
    ROUTES,
    TRANSIENT,
    Message,
    call_of,
)

__all__ = ["Node", "TaskLookup", "calls_of", "ttl_of"]

TaskLookup = Callable[[str], taskmq.Task[..., Any]]
"""Returns the engine's task for a name, whether or not this process has registered it."""

SKIPPED_TTL = 3600.0
"""Seconds to keep a job that has dependencies and stores no result."""


class Node(NamedTuple):
    """One job of the workflow. For a gathering or errbacks job, ``message`` is the task that it
    serves."""

    id: str
    message: Message
    after: tuple[Dependency, ...] = ()
    kind: str = "task"
    before: tuple[str, ...] = ()
    shared_errbacks: Mapping[str, list[int]] = {}
    """For an errbacks job: the callbacks that chords inside the group share, by their bodies' job
    ids."""
    reported_id: str = ""
    """For an errbacks job: the id passed to the callbacks. It is the id of the last task in the
    chain after the group, whose result the caller holds."""


def calls_of(
    task_named: TaskLookup,
    engine: taskmq.App,
    nodes: Sequence[Node],
    *,
    workflow: str,
    children: Mapping[str, list[Any]],
    routes: Mapping[str, Sequence[Any]],
    successors: Mapping[str, Mapping[str, Segment]],
    awaited: Mapping[str, Sequence[str] | None] | None,
) -> list[taskmq.Call[Any]]:
    """Convert nodes to engine calls.

    ``children`` lists the results that each job starts, by its id. ``awaited`` has the jobs that
    something outside these nodes waits for, each with its `FOLLOWERS` there if they are known. It
    is ``None`` if that may be any of them.
    """
    followers = {}
    if awaited is not None:
        nodes = _without_unread_values(nodes, awaited)
        followers = _followers(nodes, successors, awaited)
    feeding = {
        dependency.job for node in nodes for dependency in node.after if dependency.into is not None
    }
    waited = {dependency.job for node in nodes for dependency in node.after}
    if awaited is None:
        feeding = waited = {node.id for node in nodes}
    else:
        feeding.update(awaited)
        waited.update(awaited)
    # Later slices depend on earlier jobs, and a countdown starts at its predecessor's end.
    is_transient = awaited is not None and not any(map(_has_relative_time, nodes))
    calls, encoded = [], _successor_headers(engine, nodes, successors)
    for node in nodes:
        feeds = node.id in feeding
        message, headers = node.message, encoded.get(node.id, {})
        if node.id in routes:
            headers[ROUTES] = routes[node.id]
        if node.id in followers:
            headers[FOLLOWERS] = followers[node.id]
        if node.kind != "task":
            calls.append(
                _internal_call(
                    task_named, node, workflow, headers, feeds=feeds, is_transient=is_transient
                )
            )
            continue
        if is_transient:
            headers[TRANSIENT] = True
        if node.id in children:
            headers[CHILDREN] = children[node.id]
        calls.append(
            call_of(
                task_named(message.task),
                message,
                internal_headers=headers,
                after=node.after,
                feeds=feeds,
                workflow=workflow,
                # A successor reads this job's record to start its countdown, and to report
                # why it was skipped.
                result_ttl=None if node.id in waited else ttl_of(engine, message, node),
            )
        )
    return calls


def _without_unread_values(nodes: Sequence[Node], awaited: Iterable[str]) -> list[Node]:
    """Make a gathering job only wait for its group, if no task reads its list."""
    read, found = set(awaited), []
    for node in reversed(nodes):  # a job comes after its dependencies
        if node.kind == "gather" and node.id not in read:
            found.append(node._replace(after=tuple(Dependency(each.job) for each in node.after)))
        else:
            found.append(node)
            read.update(each.job for each in node.after if each.into is not None)
    return found[::-1]


def _followers(
    nodes: Sequence[Node],
    successors: Mapping[str, Mapping[str, Segment]],
    awaited: Mapping[str, Sequence[str] | None],
) -> dict[str, list[str]]:
    """The `FOLLOWERS` header of each job for which it is known."""
    found = {
        node.id: list(outside)
        for node in nodes
        if node.kind != "errbacks" and (outside := awaited.get(node.id, ())) is not None
    }
    links = {job: set(each[LINKS].jobs) for job, each in successors.items() if LINKS in each}
    for node in nodes:
        for each in () if node.kind == "errbacks" else node.after:
            if each.job in found and node.id not in links.get(each.job, ()):
                found[each.job].append(node.id)
    return found


def _has_relative_time(node: Node) -> bool:
    times = node.message.eta, node.message.expires
    return bool(node.after) and any(isinstance(each, (int, float)) for each in times)


def _successor_headers(
    engine: taskmq.App, nodes: Sequence[Node], successors: Mapping[str, Mapping[str, Segment]]
) -> dict[str, dict[str, Any]]:
    """By job id. All or none, since a task must never see a truncated chain."""
    try:
        return {
            node.id: {
                header: segment.as_header(engine, codec_name(node.message.serializer))
                for header, segment in successors[node.id].items()
            }
            for node in nodes
            if node.id in successors
        }
    except EncodeError:  # Celery could not send this canvas at all
        return {}


def _internal_call(
    task_named: TaskLookup,
    node: Node,
    workflow: str,
    headers: Mapping[str, Any],
    *,
    feeds: bool,
    is_transient: bool,
) -> taskmq.Call[Any]:
    message = node.message
    options = Options(
        id=node.id,
        queue=message.queue,
        priority=message.priority,
        codec=codec_name(message.serializer),
    )
    if node.kind == "gather":
        job = task_named(COLLECT)
        options = replace(options, headers={**headers, JOINS: JOIN_MEMBER})
        if is_transient:  # the next jobs get its result as their input
            options = replace(options, store_result=False, result_ttl=SKIPPED_TTL)
        collects = any(dependency.into is not None for dependency in node.after)
        arguments: tuple[Any, ...] = () if collects else ([],)  # an empty or unread group
        return taskmq.Call(job, arguments, {}, options, node.after, feeds=feeds, workflow=workflow)
    job = task_named(ERRBACKS_TASK)
    return taskmq.Call(
        job,
        (
            {**message.as_request(), "id": node.reported_id},
            list(node.before),
            message.headers[JOINS],
            *([dict(node.shared_errbacks)] if node.shared_errbacks else ()),
        ),
        {},
        replace(options, store_result=False, result_ttl=0.0),
        node.after,
        run_if="failed",
        workflow=workflow,
    )


def ttl_of(engine: taskmq.App, message: Message, node: Node | None = None) -> float | None:
    """How long to keep a job whose result is not stored. It is deleted when it succeeds, unless it
    has dependencies: then a skip must stay visible."""
    stored = engine.config.store_results if message.store_result is None else message.store_result
    if stored:
        return None
    return min(SKIPPED_TTL, engine.config.result_ttl) if node is not None and node.after else 0.0
