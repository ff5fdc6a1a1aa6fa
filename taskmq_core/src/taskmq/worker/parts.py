"""The components that the worker loop and its collaborators share."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from taskmq.pools import Pool, RunningJob

from .flow.at_most_once import AtMostOnce
from .flow.prefetch import Prefetch
from .flow.rate_limits import Throttle
from .inbox import Inbox, WakeupWatcher
from .store.fetcher import Fetcher
from .timing import REAL, Timing

if TYPE_CHECKING:
    from .flow.batches import BatchCollector

__all__ = ["Parts"]


@dataclass(frozen=True, slots=True)
class Parts:
    """The components that a `Loop` drives."""

    pool: Pool
    inbox: Inbox
    prefetch: Prefetch
    fetcher: Fetcher
    wakeups: WakeupWatcher
    running: Mapping[str, RunningJob]
    """The running jobs by id. The executor maintains it, or the pool if it has children."""
    turn: Callable[[], None]
    """Lets the pool use the loop's thread."""
    throttle: Throttle
    timing: Timing = REAL
    batches: BatchCollector | None = None
    """Set if the app has batch tasks."""
    at_most_once: AtMostOnce | None = None
    """Not set if a configured prefetch applies to all jobs."""
    lease_grace: float | None = None
    """Seconds that the store is asked to give other workers after an outage."""
