"""Tell ``cleanup()`` which results an unfinished chord still has to read.

``celery.chord_unlock`` reads the results of a chord's parts. So a backend whose ``cleanup()``
spares them saves the header as a group, under `OPEN_CHORD` and its id, until the body is sent.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any

from celery.utils.log import get_logger

from .added_parts import record_ids

__all__ = ("OPEN_CHORD", "in_batches", "needed_results", "register", "unregister")

logger = get_logger("celery.backends.base")

OPEN_CHORD = "open-chord-"
BATCH = 500
"""Ids in one statement; every database allows that many parameters."""


def register(backend: Any, parts: Any) -> None:
    """Record an open chord. Safe to repeat. If it fails, the chord runs as it does in Celery."""
    name = OPEN_CHORD + parts.id
    try:
        if backend.restore_group(name, cache=False) is None:
            backend.save_group(name, parts)
    except Exception as error:
        logger.warning("The results of chord %s may expire before it ends: %r", parts.id, error)


def unregister(backend: Any, group_id: str) -> None:
    """Let the results of a finished chord expire."""
    if backend.restore_group(OPEN_CHORD + group_id, cache=False) is not None:
        backend.delete_group(OPEN_CHORD + group_id)


def needed_results(backend: Any, names: Iterable[str]) -> Iterator[str]:
    """The task ids that the chords registered under these names will read."""
    for name in names:
        if (parts := backend.restore_group(name, cache=False)) is not None:
            yield from record_ids(backend, parts)


def in_batches(ids: Iterable[str]) -> Iterator[list[str]]:
    """Split ids into lists that fit into one statement."""
    remaining = iter(ids)
    while batch := list(islice(remaining, BATCH)):
        yield batch
