"""The port through which the dashboard commands the workers of a front end such as Celery."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

__all__ = ["RemoteControl"]


class RemoteControl(Protocol):
    """Each method raises `TransportError` if the broker is unavailable."""

    def revoke(self, job_ids: Sequence[str], *, terminate: bool) -> None:
        """Tell all workers not to start these jobs, and with ``terminate`` to kill running ones."""

    def stop_worker(self, name: str) -> None:
        """Start a graceful shutdown. Raises `ConfigError` if the worker does not answer."""

    def resize_worker(self, name: str, slots: int) -> None:
        """Raises `ConfigError` if the worker refuses or does not answer."""
