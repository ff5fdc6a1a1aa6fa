"""Find a ``countdown`` or an ``eta`` in a canvas.

On Redis such a canvas travels in messages. A worker then holds each task while it waits, and
returns it to the list when it stops.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from celery.utils.sequences import is_concrete
from taskmq_celery.graph.compiler import SLOW
from taskmq_celery.graph.signatures import CHAIN, CHORD, GROUP, listed

__all__ = ("HAS_DELAY", "available", "has_delay")

HAS_DELAY = "it has a countdown or an ETA"


def has_delay(signature: Mapping[str, Any]) -> bool:
    """Whether a task of the signature, or of its links, has a countdown or an ETA."""
    options = signature.get("options") or {}
    if options.get("countdown") or options.get("eta"):
        return True
    if (links := options.get("link")) and any(map(has_delay, listed(links))):
        return True
    return signature["task"] in (CHAIN, GROUP, CHORD) and any(map(has_delay, _parts(signature)))


def available(members: Any) -> Iterator[Any]:
    """The members of a group, without waiting for a slow generator to end."""
    for member in members:
        yield member
        if not is_concrete(members) and members.pace > SLOW:
            return


def _parts(canvas: Mapping[str, Any]) -> Iterable[Any]:
    for name in ("tasks", "body", "header"):
        parts = canvas["kwargs"].get(name)
        if isinstance(parts, Mapping):
            yield parts
        elif parts is not None:
            yield from available(parts)
