"""The names of background threads that hold no lock that a forked child would need."""

from __future__ import annotations

__all__ = ["FORK_SAFE_THREADS", "HEALTH_THREAD", "IDLE_CONNECTIONS_THREAD"]

HEALTH_THREAD = "taskmq-health"
IDLE_CONNECTIONS_THREAD = "taskmq-idle-connections"
FORK_SAFE_THREADS = (HEALTH_THREAD, IDLE_CONNECTIONS_THREAD)
