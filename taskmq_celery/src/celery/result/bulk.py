"""Read many results in one or two round trips."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from celery._bridge.results import fallback

__all__ = ("asks_engine", "read_together")


def asks_engine(backend: Any) -> bool:
    """Whether the engine may have outcomes that this backend lacks."""
    return getattr(backend, "asks_engine", False) is True


def read_together(results: Iterable[Any], *, in_engine: bool = True) -> list[Any]:
    """Cache the outcomes of finished tasks. Returns the results that may be finished.

    Only a Redis backend is read here. Results on other backends are all returned, and read their
    own records.
    """
    results = list(results)
    unread = [each for each in results if getattr(each, "_cache", results) is None]
    backend = unread[0].backend if unread else None
    if backend is None or not asks_engine(backend):
        return results
    unread = [each for each in unread if each.backend is backend]
    if backend.is_async:
        ready = dict(backend.get_many({each.id for each in unread}, max_iterations=1))
        for each in unread:
            if each.id in ready:
                each._maybe_set_cache(dict(ready[each.id]))
        unread = [each for each in unread if each._cache is None]
    due = [each for each in unread if in_engine and each._is_engine_check_due()]
    ended = fallback.ended_among(backend.app, [each.id for each in due])
    for each in due:
        if each.id in ended:
            each._maybe_set_cache(each._prefer_backend_record(ended[each.id]))
    pending = {id(each) for each in unread if backend.is_async and each._cache is None}
    return [each for each in results if id(each) not in pending]
