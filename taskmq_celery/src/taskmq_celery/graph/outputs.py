"""The outputs of each part of a canvas, and the dependencies on them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, NamedTuple

__all__ = [
    "GroupOutput",
    "Output",
    "Source",
    "TaskOutput",
    "as_tuple",
    "empty_result_of",
    "leaves",
    "waited_for",
]


class TaskOutput(NamedTuple):
    """The output of a part of a canvas that ends in one task."""

    job: str


class GroupOutput(NamedTuple):
    """The output of a part of a canvas that ends in a group: its tasks and its id."""

    group: str
    ends: tuple[TaskOutput | GroupOutput, ...]
    awaited_instead: tuple[str, ...] = ()
    """For an empty group: the jobs that its successor waits for instead."""
    before: tuple[str, ...] = ()
    """Jobs that had to succeed for it to start."""


Output = TaskOutput | GroupOutput


@dataclass(frozen=True, slots=True)
class Source:
    """The dependencies of a task."""

    end: Output
    joins: bool = False
    """Whether they are a group, whose failure becomes a `ChordError`."""
    feeds_group: bool = False
    """Whether the dependent is a group too, whose tasks then get the failed job's own error."""
    before: tuple[str, ...] = ()
    """The jobs that had to succeed for the group to start. If one is lost, the group counts as
    never started rather than failed."""
    earlier_predecessors: tuple[str, ...] = ()
    """After an empty header: the jobs that had to succeed for the previous group to start."""
    follows_group: bool = False
    """Whether an empty header follows a group."""
    is_ordering_only: bool = False
    """Whether the dependent receives no result."""
    within: bool = False
    """Whether this chord is a member of a group that waits for another group. If its header never
    starts, it gets the error that kept the enclosing group from running."""

    @classmethod
    def of(cls, end: Output) -> Source:
        if isinstance(end, TaskOutput):
            return cls(end)
        return cls(end, joins=True, before=end.awaited_instead or end.before)

    def without_header(self, above: Output) -> Source:
        """The source for the body of a chord with an empty header: the chord's own predecessors."""
        return replace(
            self,
            end=above,
            joins=self.follows_group,
            before=self.earlier_predecessors,
            earlier_predecessors=(),
            is_ordering_only=True,
        )


def leaves(end: Output) -> tuple[str, ...]:
    if isinstance(end, TaskOutput):
        return (end.job,)
    return tuple(leaf for member in end.ends for leaf in leaves(member))


def waited_for(end: Output) -> tuple[str, ...]:
    """A group's tasks; for an empty group, the jobs that its successor waits for instead."""
    if isinstance(end, TaskOutput):
        return (end.job,)
    return leaves(end) or (
        *end.awaited_instead,
        *(job for member in end.ends for job in waited_for(member)),
    )


def empty_result_of(end: Output) -> list[Any] | None:
    """The nested empty lists that an empty group returns; ``None`` if it has to wait for any
    job."""
    if isinstance(end, TaskOutput) or (end.ends and end.awaited_instead):
        return None
    found = [empty_result_of(member) for member in end.ends]
    waiting = any(isinstance(member, GroupOutput) and member.awaited_instead for member in end.ends)
    return None if waiting or None in found else found


def as_tuple(end: Output) -> Any:
    """The output in the form that `celery.result.result_from_tuple` reads."""
    if isinstance(end, TaskOutput):
        return [[end.job, None], None]
    return [[end.group, None], [as_tuple(member) for member in end.ends]]
