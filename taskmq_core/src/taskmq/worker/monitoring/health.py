"""The liveness and readiness of a worker, for health probes."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Health"]


@dataclass(frozen=True, slots=True)
class Health:
    """The result of a health check.

    ``live`` is false when a restart would help. ``ready`` is true while the worker accepts jobs.
    ``status`` describes both in words.

    A worker that is stopping, or whose store is unavailable, is live but not ready. If a
    reachable store refuses its settlements, it is not ready, and after a while not live.
    """

    live: bool
    ready: bool
    status: str
