"""Celery's queues on Redis: kombu's lists in front of the engine's Redis store."""

from __future__ import annotations

from .transport import RedisWire, open_transport

__all__ = ["RedisWire", "open_transport"]
