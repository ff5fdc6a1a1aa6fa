"""A job as an operator describes it in the dashboard."""

from __future__ import annotations

import datetime
from dataclasses import dataclass
from typing import Any

from taskmq.jobs.envelope import Envelope

__all__ = ["NewJob"]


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
