"""Celery's ``map``, ``starmap`` and ``chunks``, whose items are the arguments of another task."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

__all__ = ["ITEMS", "MAPPING_TASKS", "mask_items"]

MAP = "celery.map"
MAPPING_TASKS = (MAP, "celery.starmap", "celery.chunks")
ITEMS = "it"


def mask_items(task: str, kwargs: Any, masker_of: Callable[[str], Callable[[Any], Any]]) -> Any:
    """The ``kwargs`` of a job with its items masked, if ``task`` is one of `MAPPING_TASKS`.

    ``masker_of(name)`` returns the function that masks the ``args`` of the task with that name.
    """
    match kwargs:
        case {"task": {"task": str(name)}, "it": list(items)} if task in MAPPING_TASKS:
            mask = masker_of(name)
            shown = [_single(mask([item])) if task == MAP else mask(item) for item in items]
            return {**kwargs, ITEMS: shown}
    return kwargs


def _single(args: Any) -> Any:
    """A redaction hook may return anything."""
    return args[0] if isinstance(args, (list, tuple)) and len(args) == 1 else args
