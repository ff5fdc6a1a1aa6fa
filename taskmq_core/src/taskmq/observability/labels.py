"""Keep the number of values of a metric label bounded."""

from __future__ import annotations

__all__ = ["MAX_QUEUES", "OTHER", "BoundedLabel"]

OTHER = "_other"
"""The label value that stands for unknown tasks, and for values beyond a label's limit."""
MAX_QUEUES = 200


class BoundedLabel:
    """Passes the first ``limit`` distinct values, and maps later ones to `OTHER`."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._seen: set[str] = set()

    def __call__(self, value: str) -> str:
        if value not in self._seen:
            if len(self._seen) >= self._limit:
                return OTHER
            self._seen.add(value)
        return value
