"""The reasons why a held delivery must not start."""

from __future__ import annotations

from enum import Enum

__all__ = ["Recall"]


class Recall(Enum):
    """Each value is the reason shown in events and logs."""

    LOST = "its lease was lost"
    REVOKED = "revoked"
    PAUSED = "its queue or workflow is paused, or this worker no longer consumes its queue"
