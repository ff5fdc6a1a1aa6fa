"""The names of taskmq's threads."""

from __future__ import annotations

__all__ = [
    "CALL_THREAD",
    "FORK_SAFE_THREADS",
    "HEALTH_THREAD",
    "IDLE_CONNECTIONS_THREAD",
    "is_background_thread",
]

CALL_THREAD = "taskmq-call"
HEALTH_THREAD = "taskmq-health"
IDLE_CONNECTIONS_THREAD = "taskmq-idle-connections"
FORK_SAFE_THREADS = (HEALTH_THREAD, IDLE_CONNECTIONS_THREAD)
"""They hold no lock that a forked child would need."""


def is_background_thread(name: str) -> bool:
    """Whether a thread is one of taskmq's, apart from those that serve the program's coroutines."""
    return name.startswith("taskmq-") and name != CALL_THREAD
