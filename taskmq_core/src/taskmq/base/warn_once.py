"""Warn of a likely mistake, once per process.

These are log records, not `warnings`: under ``-W error`` a warning would fail a job that works.
"""

from __future__ import annotations

import logging

__all__ = ["has_warned", "warn_once", "warned"]

logger = logging.getLogger("taskmq.mistakes")

warned: dict[tuple[str, str], object] = {}
"""The keys of the warnings so far."""


def warn_once(mistake: str, subject: str, message: str) -> None:
    """Log ``message``, unless this ``mistake`` was reported for ``subject``. Thread-safe."""
    claim = object()
    if warned.setdefault((mistake, subject), claim) is claim:
        logger.warning("%s", message)


def has_warned(mistake: str, subject: str) -> bool:
    """For a caller whose check for the mistake is costly."""
    return (mistake, subject) in warned
