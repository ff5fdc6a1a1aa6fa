"""Compute how many deliveries to send to a child in advance."""

from __future__ import annotations

__all__ = ["RuntimeAverage"]

HORIZON = 0.004
"""Seconds of work to queue in a child's pipe, in addition to the running job."""
MAX_AHEAD = 64
WEIGHT = 0.05
MAX_SAMPLE = 0.05
"""Caps each runtime sample, so that one slow job does not skew the average."""


class RuntimeAverage:
    """A moving average of job runtimes. Jobs longer than `HORIZON` wait in the parent for the first
    free child. Short jobs are sent ahead, so a child never waits for the parent.
    """

    def __init__(self) -> None:
        self.mean: float | None = None

    def add(self, runtime: float) -> None:
        runtime = min(runtime, MAX_SAMPLE)
        self.mean = runtime if self.mean is None else self.mean + (runtime - self.mean) * WEIGHT

    def ahead(self) -> int:
        """How many deliveries to send in addition to the running one."""
        if self.mean is None:
            return 0
        return MAX_AHEAD if self.mean * MAX_AHEAD <= HORIZON else int(HORIZON / self.mean)
