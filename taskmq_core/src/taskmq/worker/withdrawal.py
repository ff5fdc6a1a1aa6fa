"""The reasons why a held delivery must not start."""

from __future__ import annotations

from enum import Enum

__all__ = ["Recall"]


class Recall(Enum):
    """Each value is the reason shown in events and logs."""

    LOST = "its lease is lost"
    REVOKED = "revoked"
    PAUSED = "its queue or workflow is paused, or not this worker's any more"
