"""The recent ``update_state`` calls of a task, kept in the store for ``get(on_message=...)``."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from . import custom_states

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["appending", "read_new"]

KIND = custom_states.PROGRESS
MAX_UPDATES = 256
"""How many updates of one task are kept for a slow reader."""


def appending(
    app: Celery, task_id: str, payload: str | bytes
) -> dict[tuple[str, str], str | bytes]:
    """The payloads to write for an update. Only the running task calls this."""
    # After a long pause the counter has expired: restart above any number that a reader has seen.
    count = int(custom_states.read(app, KIND, task_id) or time.time() * 1e6)
    return {(KIND, f"{task_id}/{count % MAX_UPDATES}"): payload, (KIND, task_id): str(count + 1)}


def read_new(app: Celery, task_ids: Iterable[str], seen: dict[str, int]) -> Iterator[str | bytes]:
    """The updates since the last call with the same ``seen``, in order for each task."""
    for task_id, text in custom_states.read_many(app, KIND, list(task_ids)).items():
        numbers = range(seen.get(task_id, 0), int(text))[-MAX_UPDATES:]
        names = [f"{task_id}/{number % MAX_UPDATES}" for number in numbers]
        found, seen[task_id] = custom_states.read_many(app, KIND, names), int(text)
        yield from (found[name] for name in names if name in found)
