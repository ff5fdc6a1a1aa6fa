"""The outputs of each part of a canvas, and the dependencies on them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, NamedTuple

__all__ = ["End", "Many", "One", "Source", "as_tuple", "empty_result_of", "leaves", "waited_for"]


class One(NamedTuple):
    """The output of a part of a canvas that ends in one task."""

    job: str


class Many(NamedTuple):
    """The output of a part of a canvas that ends in a group: its tasks and its id."""

    group: str
    ends: tuple[One | Many, ...]
    behind: tuple[str, ...] = ()
    """For an empty group: the jobs that its successor waits for instead."""
    before: tuple[str, ...] = ()
    """Jobs that had to succeed for it to start."""


End = One | Many


@dataclass(frozen=True, slots=True)
class Source:
    """The dependencies of a task."""

    end: End
    joins: bool = False
    """Whether they are a group, whose failure becomes a `ChordError`."""
    spread: bool = False
    """Whether the dependent is a group too, whose tasks then get the failed job's own error."""
    before: tuple[str, ...] = ()
    """The jobs that had to succeed for the group to start. If one is lost, the group counts as
    never started rather than failed."""
    needed: tuple[str, ...] = ()
    """Behind a header without tasks, the jobs that had to succeed for the group before to start."""
    behind_group: bool = False
    """Whether a header without tasks is behind a group."""
    in_order: bool = False
    """Whether the dependent receives no result."""
    within: bool = False
    """Whether a group that waits for one is around all of this: where the header before never
    started, it is the error of what kept that group from running."""

    @classmethod
    def of(cls, end: End) -> Source:
        if isinstance(end, One):
            return cls(end)
        return cls(end, joins=True, before=end.behind or end.before)

    def without_header(self, above: End) -> Source:
        """What the body of a chord without a header waits for: what is ``above`` the chord."""
        return replace(
            self, end=above, joins=self.behind_group, before=self.needed, needed=(), in_order=True
        )


def leaves(end: End) -> tuple[str, ...]:
    if isinstance(end, One):
        return (end.job,)
    return tuple(leaf for one in end.ends for leaf in leaves(one))


def waited_for(end: End) -> tuple[str, ...]:
    """A group's tasks; for an empty group, the jobs that its successor waits for instead."""
    if isinstance(end, One):
        return (end.job,)
    return leaves(end) or (*end.behind, *(job for one in end.ends for job in waited_for(one)))


def empty_result_of(end: End) -> list[Any] | None:
    """What a group without tasks gives, or one of such groups that wait for nothing."""
    if isinstance(end, One) or (end.ends and end.behind):
        return None
    found = [empty_result_of(one) for one in end.ends]
    waiting = any(isinstance(one, Many) and one.behind for one in end.ends)
    return None if waiting or None in found else found


def as_tuple(end: End) -> Any:
    """As `celery.result.result_from_tuple` reads it."""
    if isinstance(end, One):
        return [[end.job, None], None]
    return [[end.group, None], [as_tuple(one) for one in end.ends]]
