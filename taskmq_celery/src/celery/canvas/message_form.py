"""Rewrite a frozen canvas as the steps that a Celery message carries.

A step is a task, a chord whose body is one step, or (in last place only) a group. Each member of a
chord's header ends in exactly one task, so every backend can count it. Celery workers run this
subset correctly at any depth.

Steps are plain dicts. Lists of steps are in the order of a message's ``chain``: the next is last.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import repeat
from typing import TYPE_CHECKING, Any, NamedTuple
from uuid import NAMESPACE_OID, uuid5

from kombu.utils.uuid import uuid

from celery.utils.sequences import is_concrete
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.graph.signatures import (
    CHAIN,
    CHORD,
    GROUP,
    Inherited,
    contains_group,
    immutable,
    listed,
    members_of,
    steps_of,
    tasks_of,
    without_id,
)

from .walking import header_of, last_tasks

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Step", "as_one_step", "derived_id", "message_steps", "queue_of")

Step = dict[str, Any]

MEMBERSHIP = ("chord", "group_id", "group_index")
"""The options that make a task a part of a group or chord."""
HEADER_ONLY = ("countdown", "eta", "parent_id")
ERRBACKS = ("link_error",)
POLLING = ("interval", "max_retries")
"""Options of a chord for ``celery.chord_unlock``."""


class _Parallel(NamedTuple):
    """A group or a chord's header. Each member is a list of stages."""

    id: str
    members: Iterable[list[Any]]
    polling: Mapping[str, Any]
    errbacks: Mapping[str, Any] = {}
    """The group's own option ``link_error``, where it differs from that of its members."""


def message_steps(
    app: Celery, canvas: Any, args: Any = None, kwargs: Any = None, options: Any = None
) -> list[Step]:
    """The steps of a call of ``canvas``, followed by those of its ``chain`` option."""
    options = dict(options or {})
    outer = {**canvas["options"], **options}
    for name in ("chain", *MEMBERSHIP, *POLLING):
        options.pop(name, None)
    if outer.get("root_id"):
        options["root_id"] = outer["root_id"]
    inherited = Inherited(
        args=tuple(args or ()),
        kwargs=dict(kwargs or {}),
        links=tuple(listed(options.pop("link", None))),
        errbacks=tuple(listed(options.pop("link_error", None))),
        options=options,
    )
    canvas = {**canvas, "options": {**canvas["options"], **_pick(outer, POLLING)}}
    rest = listed(outer.get("chain"))
    steps = _fold(app, _stages(app, canvas, inherited), rest)
    membership = _pick(outer, MEMBERSHIP)
    if membership and steps and not rest:
        _pass_membership(steps[0], membership)
    return steps


def as_one_step(steps: list[Step]) -> Step:
    """One signature for a list of steps."""
    return steps[0] if len(steps) == 1 else _canvas(CHAIN, {"tasks": steps[::-1]})


def derived_id(*parts: object) -> str:
    """A task id that is the same each time a redelivered message is processed."""
    return str(uuid5(NAMESPACE_OID, ":".join(map(str, parts))))


def queue_of(app: Celery, task: Mapping[str, Any]) -> str | None:
    """The name of the queue that a task's signature is routed to."""
    known = app._tasks.get(task["task"])
    queue = task["options"].get("queue") or getattr(known, "queue", None)
    if queue is None:
        route = app.amqp.router.route({}, task["task"], task["args"], task["kwargs"], known)
        queue = route.get("queue")
    name: str | None = getattr(queue, "name", queue)
    return name


def _pass_membership(last: Step, membership: dict[str, Any]) -> None:
    if last["task"] == GROUP:
        last["kwargs"]["tasks"] = list(tasks_of(last))
    tasks = list(last_tasks(last))
    if len(tasks) > 1 and "chord" not in membership:
        return
    for task in tasks:
        if not task["options"].get("chord"):
            task["options"].update(membership)


# -- from a tree to sequential stages ------------------------------------------------------------


def _stages(app: Celery, signature: Any, inherited: Inherited) -> list[Any]:
    if signature["task"] == CHAIN:
        return _chain_stages(app, signature, inherited.within(signature))
    if signature["task"] == CHORD:
        return _chord_stages(app, signature, inherited.within(signature))
    if signature["task"] == GROUP:
        stage = _parallel(app, signature, inherited)
        errbacks = _pick(signature["options"], ERRBACKS)
        is_kept = errbacks and follows_5_6(app.conf, Choice.GROUP_BODY_ERRBACKS)
        return [stage._replace(errbacks=errbacks) if is_kept else stage]
    task, own = inherited.applied_to(signature), signature["options"]
    if own.get("stamped_headers"):
        task["options"].update(_pick(own, ("stamped_headers", *own["stamped_headers"])))
    return [task]


def _chain_stages(app: Celery, chain: Any, inherited: Inherited) -> list[Any]:
    steps = [step for each in tasks_of(chain) for step in steps_of(each)]
    stages = []
    for index, step in enumerate(steps):
        is_last = index == len(steps) - 1
        given = Inherited(errbacks=inherited.errbacks) if index else inherited
        given = replace(given, links=inherited.links if is_last else ())
        if step["task"] == GROUP:
            if not index or steps[index - 1]["task"] != GROUP:
                given = replace(given, links=(), for_each=given.links)
            if not is_last:
                given = _for_header(app, given)
        stages += _stages(app, step, given)
    return stages


def _chord_stages(app: Celery, chord: Any, inherited: Inherited) -> list[Any]:
    parts = chord["kwargs"]
    header = parts["header"]
    if not isinstance(header, Mapping):
        header = _canvas(GROUP, {"tasks": header_of(chord)})
    kwargs = {**(parts.get("kwargs") or {}), **inherited.kwargs}
    first = _parallel(app, header, replace(_for_header(app, inherited), kwargs=kwargs))
    options = {name: value for name, value in inherited.options.items() if name not in HEADER_ONLY}
    for_body = replace(inherited, args=(), kwargs={}, options=options)
    body = [] if parts["body"] is None else _stages(app, parts["body"], for_body)
    return [first._replace(polling=_pick(chord["options"], POLLING)), *body]


def _for_header(app: Celery, inherited: Inherited) -> Inherited:
    errbacks = inherited.errbacks if app.conf.task_allow_error_cb_on_chord_header else ()
    return replace(inherited, links=(), errbacks=errbacks)


def _parallel(app: Celery, group: Any, inherited: Inherited) -> _Parallel:
    members = _members(app, group, inherited.within(group), inherited.for_each)
    group_id = group["options"].get("task_id") or uuid()
    return _Parallel(group_id, list(members) if is_concrete(tasks_of(group)) else members, {})


def _members(
    app: Celery, group: Any, inherited: Inherited, for_each: tuple[Any, ...]
) -> Iterator[list[Any]]:
    for_first = tuple(map(immutable, inherited.links))  # as `group.link` does
    for member, given in members_of(group, inherited):
        links = (*for_first, *for_each)
        stages = _stages(
            app, member, replace(given, links=links) if links or given.links else given
        )
        if not stages and contains_group(member):
            stages = [_Parallel(uuid(), [], {})]
        if stages:
            yield stages
            for_first, for_each = (), tuple(map(without_id, for_each))


# -- from stages to steps ------------------------------------------------------------------------


def _fold(app: Celery, stages: list[Any], rest: Iterable[Step] = ()) -> list[Step]:
    steps = list(rest)
    for stage in reversed(stages):
        if not isinstance(stage, _Parallel):
            steps.append(stage)
            continue
        build_member = _header_member if steps else _group_member
        members: Iterable[Step] = map(build_member, repeat(app), stage.members)
        if isinstance(stage.members, list):
            members = list(members)
        if steps:
            # Celery takes the id of the header from the chord's own task_id.
            parts = {"header": members, "body": steps.pop(), "kwargs": {}}
            steps.append(_canvas(CHORD, parts, task_id=stage.id, **stage.polling))
        else:
            steps.append(_canvas(GROUP, {"tasks": members}, task_id=stage.id, **stage.errbacks))
    return steps


def _group_member(app: Celery, stages: list[Any]) -> Step:
    return as_one_step(_fold(app, stages))


def _header_member(app: Celery, stages: list[Any]) -> Step:
    if isinstance(stages[-1], _Parallel):
        # Two collectors, because Celery reports a failure to the outer chord only from a step after
        # the body.
        stages = [*stages, *(_collector(app, stages[-1], number) for number in (1, 2))]
    for name in MEMBERSHIP:  # the process that starts the chord sets them
        stages[-1]["options"].pop(name, None)
    return as_one_step(_fold(app, stages))


def _collector(app: Celery, group: _Parallel, number: int) -> Step:
    """A task that returns the list of a group's results, in a queue that the group uses."""
    options: dict[str, Any] = {"task_id": derived_id(group.id, number), "ignore_result": False}
    neighbour: Any = group
    while isinstance(neighbour, _Parallel):
        neighbour = next(iter(neighbour.members), [None])[-1]
    if neighbour is not None:
        options["queue"] = queue_of(app, neighbour)
    return {**_canvas("celery.accumulate", {"index": 0}, **options), "subtask_type": None}


def _canvas(name: str, parts: dict[str, Any], **options: Any) -> Step:
    kind = name.removeprefix("celery.")
    return {
        "task": name,
        "args": (),
        "kwargs": parts,
        "options": options,
        "subtask_type": kind,
        "immutable": False,
    }


def _pick(options: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    return {name: options[name] for name in names if options.get(name) is not None}
