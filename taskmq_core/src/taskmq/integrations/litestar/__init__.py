"""Litestar: dependencies, type encoders and lifespan in tasks. Needs the ``litestar`` extra."""

from .health import QueueHealth, QueueStatus
from .plugin import QueuePlugin

__all__ = ["QueueHealth", "QueuePlugin", "QueueStatus"]
