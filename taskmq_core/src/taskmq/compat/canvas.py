"""Adapt `taskmq.workflow` chains, groups and chords to Celery's canvas behaviour."""

from __future__ import annotations

import datetime
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, TypeVar, cast

from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.call import Call
from taskmq.errors import TaskNotBound
from taskmq.frontend.workflows import Chain, Chord, Composition, Group, Step, chain

__all__ = ["celery_chain", "celery_options"]

S = TypeVar("S", bound=Step)


def celery_chain(*steps: Step | Iterable[Step]) -> Chain:
    """A chain in which a group of one gives its result, not a list. An empty group is skipped, or
    gives ``[]`` in a program from Celery 5.6."""
    whole = chain(*steps)
    flat: list[Step] = []
    for step in whole.steps:
        if not isinstance(step, Group) or len(step.steps) > 1:
            flat.append(step)
        elif step.steps or not _follows_5_6(whole, Choice.EMPTY_GROUPS):
            flat += step.steps
        else:
            flat.append(step)
    return chain(flat)


def celery_options(work: S, **options: Any) -> S:
    """Give options to the jobs that Celery's ``apply_async`` gives them to: the first step of a
    chain, all members of a group, and all of a chord. A chord's ``eta`` is for its header, but a
    duration is for its body in a program from Celery 5.6."""
    if not isinstance(work, Composition):
        return cast("S", work.options(**options))
    undelayed = {name: value for name, value in options.items() if name != "eta"}
    eta, steps = options.get("eta"), list(work.steps)
    starts_with_group = isinstance(work, Chain) and len(steps) > 1 and isinstance(steps[0], Group)
    is_countdown = starts_with_group and eta and not isinstance(eta, datetime.datetime)
    if is_countdown and _follows_5_6(work, Choice.CHORD_COUNTDOWN):
        steps[:2] = celery_options(steps[0], **undelayed), celery_options(steps[1], **options)
    elif isinstance(work, Chord):
        steps = [celery_options(steps[0], **options), celery_options(steps[1], **undelayed)]
    else:
        count = len(steps) if isinstance(work, Group) else 1
        steps[:count] = [celery_options(step, **options) for step in steps[:count]]
    return cast("S", replace(work, steps=tuple(steps)))


def _follows_5_6(work: Composition, choice: Choice) -> bool:
    """Ask the app of the first task. Only an app with Celery's settings names a release."""
    call = next(_calls(work), None)
    try:
        settings = (
            None if call is None else call.task._taskmq_app()._runtime.front_end.celery_settings()
        )
    except TaskNotBound:  # The workflow may be submitted to a named app.
        return False
    return settings is not None and follows_5_6(settings, choice)


def _calls(step: Step) -> Iterator[Call[Any]]:
    if isinstance(step, Composition):
        for each in step.steps:
            yield from _calls(each)
    else:
        yield step if isinstance(step, Call) else step.call
