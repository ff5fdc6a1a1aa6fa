"""Adapt `taskmq.workflow` chains, groups and chords to Celery's canvas behaviour."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, TypeVar, cast

from taskmq.workflow import Chain, Chord, Group, chain
from taskmq.workflow.composition import Composition, Step

__all__ = ["celery_chain", "celery_options"]

S = TypeVar("S", bound=Step)


def celery_chain(*steps: Step | Iterable[Step]) -> Chain:
    """A chain that skips empty groups, and in which a group of one gives its result, not a list."""
    flat: list[Step] = []
    for step in chain(*steps).steps:
        flat += step.steps if isinstance(step, Group) and len(step.steps) < 2 else [step]
    return chain(flat)


def celery_options(work: S, **options: Any) -> S:
    """Give options to the jobs that Celery's ``apply_async`` gives them to: the first step of a
    chain, all members of a group, and all of a chord, whose body gets no ``eta``."""
    if not isinstance(work, Composition):
        return cast("S", work.options(**options))
    if isinstance(work, Chord):
        header, body = work.steps
        undelayed = {name: value for name, value in options.items() if name != "eta"}
        steps = [celery_options(header, **options), celery_options(body, **undelayed)]
    else:
        count = len(work.steps) if isinstance(work, Group) else 1
        steps = [celery_options(step, **options) for step in work.steps[:count]]
        steps += work.steps[count:]
    return cast("S", replace(work, steps=tuple(steps)))
