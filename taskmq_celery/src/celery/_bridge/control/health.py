"""The engine's health values, limits and server, for Celery's worker and beat."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from taskmq.base.stall_detection import MAX_STORE_CALL, STORE_TIMEOUT, STUCK_AFTER
from taskmq.frontend.workers import Health

__all__ = ["MAX_STORE_CALL", "STARTING", "STORE_TIMEOUT", "STUCK_AFTER", "Health", "serving"]

STARTING = Health(live=True, ready=False, status="starting")


def serving(
    path: Path | None, port: str | None, health: Callable[[], Health]
) -> AbstractContextManager[None]:
    """Answer probes during the block. Raises `taskmq.ConfigError` if an address is in use."""
    from taskmq.frontend import commands  # loads socketserver

    return commands.serving(path, port, health)
