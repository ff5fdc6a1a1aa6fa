"""The errors of a move that was refused or could not be verified."""

from __future__ import annotations

__all__ = ["MoveError", "SourceChangedError"]


class MoveError(Exception):
    """A move has stopped. The message says why, and what to do."""


class SourceChangedError(MoveError):
    """The source's jobs are not those that an earlier run has copied."""
