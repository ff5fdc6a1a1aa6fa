"""How the dashboard commands the workers of a front end such as Celery, and describes a job."""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from taskmq.jobs.envelope import Envelope

__all__ = ["NewJob", "RemoteControl"]


class RemoteControl(Protocol):
    """Each method raises `TransportError` if the broker is unavailable."""

    def revoke(self, job_ids: Sequence[str], *, terminate: bool) -> None:
        """Tell all workers not to start these jobs, and with ``terminate`` to kill running ones."""

    def stop_worker(self, name: str) -> None:
        """Start a graceful shutdown. Raises `ConfigError` if the worker does not answer."""

    def resize_worker(self, name: str, slots: int) -> None:
        """Raises `ConfigError` if the worker refuses or does not answer."""


@dataclass(frozen=True)
class NewJob:
    """``original`` is the envelope of the job that it repeats, whose headers and limits it gets."""

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    queue: str | None = None
    original: Envelope | None = None
    eta: float | datetime.datetime | None = None
    key: str | None = None
