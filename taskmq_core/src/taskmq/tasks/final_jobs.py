"""Find the jobs whose success means that a whole workflow has succeeded."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskmq.call import Call

__all__ = ["other_ends"]


def other_ends(calls: Sequence[Call[Any]], result: str) -> list[str]:
    """Their ids, apart from ``result``. Each call comes after its dependencies.

    An error handler is left out, since it is skipped when all goes well. A cleanup job is waited
    for, but says nothing about the jobs before it.
    """
    handlers: set[str | None] = set()
    implied = {result}
    for call in calls:
        sources = [each.job for each in call.after]
        if call.run_if == "failed" or (
            handlers and call.run_if == "succeeded" and not handlers.isdisjoint(sources)
        ):
            handlers.add(call.id)
        elif call.run_if == "succeeded" or call.feeds:
            implied.update(sources)
    return [str(call.id) for call in calls if call.id not in implied and call.id not in handlers]
