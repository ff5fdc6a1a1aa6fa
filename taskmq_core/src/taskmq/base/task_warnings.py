"""Warn once of a problem that can affect every job of a task."""

from __future__ import annotations

import logging
import math

__all__ = ["FirstWarnings"]

QUIET_PERIOD = 3600.0
"""Seconds after which a problem that goes on is a warning again."""
MAX_SUBJECTS = 1000
"""The most warnings in that period, because task names come from producers."""


class FirstWarnings:
    """Chooses the log level for each job that has such a problem. Thread-safe."""

    def __init__(self) -> None:
        self._claims: dict[tuple[str, str], object] = {}
        self._since = -math.inf

    def level(self, task: str, reason: str, now: float) -> int:
        """WARNING for the first job with this task and reason, and DEBUG for the others."""
        if now >= self._since + QUIET_PERIOD:
            self._claims, self._since = {}, now
        claim = object()
        has_room = len(self._claims) < MAX_SUBJECTS
        is_first = has_room and self._claims.setdefault((task, reason), claim) is claim
        return logging.WARNING if is_first else logging.DEBUG
