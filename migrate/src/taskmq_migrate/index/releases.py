"""The Celery release that a project comes from, judging by its pins."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum

__all__ = ["SERIES", "Evidence", "Release", "Source", "release_of"]

SERIES = ("3.1", *(f"4.{each}" for each in range(5)), *(f"5.{each}" for each in range(8)))
"""Celery's releases, oldest first."""


class Source(Enum):
    """The kinds of `Evidence`."""

    SETTING = "setting"
    """``taskmq_replaces`` in Python code."""
    VARIABLE = "variable"
    """``TASKMQ_REPLACES`` in any other file."""
    TASKMQ = "taskmq"
    """A requirement on taskmq's own build. Its version says nothing about the earlier Celery."""
    LOCK = "lock"
    REQUIREMENT = "requirement"


@dataclass(frozen=True)
class Evidence:
    """What one file says. It concerns the files below ``folder``, which is empty or ends in /."""

    source: Source
    path: str
    folder: str
    admits: tuple[str, ...] = ()
    """The members of `SERIES` that it allows."""


@dataclass(frozen=True)
class Release:
    """``series``, such as ``5.4``, is empty if it is unknown. ``why`` names the evidence."""

    series: str
    why: str
    is_on_taskmq: bool = False

    def is_before(self, series: str) -> bool:
        """Whether it is known to be older than another of `SERIES`."""
        return bool(self.series) and SERIES.index(self.series) < SERIES.index(series)

    @property
    def follows_56(self) -> bool:
        """Whether taskmq behaves as Celery 5.6, which it also does if no release is named."""
        return not self.series or self.is_before("5.7")


def release_of(evidence: Iterable[Evidence], path: str) -> Release:
    """The release for the code in a file. The nearest folder with an answer decides."""
    around = [each for each in evidence if path.startswith(each.folder)]
    found = Release("", "the project pins no release of Celery")
    for folder in sorted({each.folder for each in around}, key=len, reverse=True):
        near = [each for each in around if each.folder == folder]
        found = _release(near) or found
        if found.series or found.is_on_taskmq:
            break
    return found


def _release(evidence: Sequence[Evidence]) -> Release | None:
    def of(*sources: Source) -> list[Evidence]:
        return [each for source in sources for each in evidence if each.source is source]

    named = [each for each in of(Source.VARIABLE, Source.SETTING) if each.admits]
    own = of(Source.TASKMQ)
    if named:
        return Release(named[0].admits[0], f"{named[0].path} names it", bool(own))
    if own:
        return Release("", f"{own[0].path} already requires taskmq's build", is_on_taskmq=True)
    pins = of(Source.LOCK, Source.REQUIREMENT)
    if not pins:
        return None
    deciding = [each for each in pins if len(each.admits) == 1]
    possible = [each.admits[0] for each in deciding]
    if not deciding:  # An installer takes the newest release that all ranges allow.
        deciding = pins
        possible = [one for one in reversed(SERIES) if all(one in each.admits for each in pins)]
    paths = " and ".join(dict.fromkeys(each.path for each in deciding))
    if not possible:
        return Release("", f"no known release satisfies the pins in {paths}")
    if SERIES[-1] in possible and len(set(possible)) > 1:
        return Release("", f"the pins in {paths} allow both Celery 5.7 and earlier releases")
    return Release(possible[0], f"{deciding[0].path} pins it")
