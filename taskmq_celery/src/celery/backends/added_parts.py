"""``add_to_chord`` on result backends that cannot grow a chord's counter.

Each part stores the ids of the parts that it adds. Added parts are not counted: once the original
header has finished, ``celery.chord_unlock`` waits for them.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count, takewhile
from typing import Any

from celery import states
from celery.canvas.message_form import derived_id
from celery.result import ResultSet

__all__ = ("AFTER_HEADER", "is_added", "record_added", "record_ids", "with_added")

AFTER_HEADER = 2**30
"""Added parts get indexes from here on, so that their results come last."""


def is_added(request: Any) -> bool:
    """Whether a chord part was added by another part."""
    index = getattr(request, "group_index", None)
    return isinstance(index, int) and index >= AFTER_HEADER


def record_added(backend: Any, request: Any, task_id: str) -> None:
    """Store that the running part adds ``task_id``. Safe to repeat."""
    added = list(_added_by(backend, request.id))
    if task_id not in added:
        # The group's record saves ordinary chords a lookup for each part.
        for key in (_key(request.group, 0), _key(request.id, len(added))):
            backend.store_result(key, task_id, states.SUCCESS)
            backend._keep_result(key)


def with_added(backend: Any, parts: Any) -> Any:
    """The finished ``parts`` plus the parts that they added; ``None`` if there are no new ones."""
    if not any(_added_by(backend, parts.id)):
        return None
    known = {part.id for part in parts}
    new = [each for part in parts for each in _added_by(backend, part.id) if each not in known]
    app = backend.app
    return app.GroupResult(parts.id, [*parts, *map(app.AsyncResult, new)]) if new else None


def record_ids(backend: Any, parts: Any) -> list[str]:
    """The ids of all records that a chord reads: its parts, the added ones, and their lists."""
    ids = list(_task_ids(parts))
    if not any(_added_by(backend, parts.id)):
        return ids
    lists, known = [_key(parts.id, 0)], set(ids)
    for owner in ids:  # grows, since an added part can add more
        for index, added in enumerate(_added_by(backend, owner)):
            lists.append(_key(owner, index))
            if added not in known:
                known.add(added)
                ids.append(added)
    return [*ids, *lists]


def _task_ids(result: Any) -> Iterator[str]:
    """A header that Celery has published can contain groups."""
    if isinstance(result, ResultSet):
        for each in result.results:
            yield from _task_ids(each)
    else:
        yield result.id


def _added_by(backend: Any, owner: str) -> Iterator[str]:
    return takewhile(bool, (backend.get_result(_key(owner, index)) for index in count()))


def _key(owner: str, index: int) -> str:
    return derived_id(owner, "added", index)
