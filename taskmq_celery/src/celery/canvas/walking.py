"""Find the tasks in a canvas, given as signatures or as the dicts of a message."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from celery.utils.sequences import is_concrete
from taskmq_celery.graph.signatures import (
    CHAIN,
    CHORD,
    GROUP,
    SLOW,
    ends_as_group,
    listed,
    steps_of,
    tasks_of,
)

__all__ = ("all_tasks", "available", "has_chord", "header_of", "is_canvas", "last_tasks")


def is_canvas(signature: Any) -> bool:
    """Whether a signature is a chain, a group or a chord."""
    return signature.get("task") in (CHAIN, GROUP, CHORD)


def header_of(chord: Any) -> Iterable[Any]:
    """The members of a chord's header."""
    header = chord["kwargs"].get("header", ())
    return tasks_of(header) if isinstance(header, Mapping) else header


def available(members: Any) -> Iterator[Any]:
    """The members of a group, without waiting for a slow generator to end."""
    for member in members:
        yield member
        if not is_concrete(members) and members.pace > SLOW:
            return


def all_tasks(signature: Any) -> Iterator[Any]:
    """Every task of a canvas, without links."""
    if not is_canvas(signature):
        yield signature
        return
    for part in _parts(signature):
        yield from all_tasks(part)


def last_tasks(signature: Any) -> Iterator[Any]:
    """The tasks that give the result of a canvas."""
    if not is_canvas(signature):
        yield signature
    elif signature["task"] == CHORD:
        for body in listed(signature["kwargs"].get("body")):
            yield from last_tasks(body)
    else:
        parts = _parts(signature)
        for part in parts if signature["task"] == GROUP else parts[-1:]:
            yield from last_tasks(part)


def has_chord(signature: Any) -> bool:
    """Whether a task of the canvas, or of its links, waits for a group."""
    if signature["task"] == CHORD:
        return True
    if signature["task"] == CHAIN and any(map(ends_as_group, list(steps_of(signature))[:-1])):
        return True
    if is_canvas(signature) and any(map(has_chord, _parts(signature))):
        return True
    links = signature["options"].get("link")
    return links is not None and any(map(has_chord, listed(links)))


def _parts(canvas: Any) -> list[Any]:
    if canvas["task"] == CHORD:
        return [*header_of(canvas), *listed(canvas["kwargs"].get("body"))]
    return list(tasks_of(canvas))
