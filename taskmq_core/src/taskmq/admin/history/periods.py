"""The minutes, hours and days for which figures are stored."""

from __future__ import annotations

from typing import NamedTuple

__all__ = ["DAY", "HOUR", "MINUTE", "TIERS", "Period", "Tier", "cover"]


class Tier(NamedTuple):
    """A ring of ``slots`` periods. A new period overwrites the oldest, so nothing is pruned."""

    prefix: str
    seconds: int
    slots: int

    def period(self, instant: float) -> Period:
        return Period(self, int(instant // self.seconds) * self.seconds)

    def keeps(self, instant: float, now: float) -> bool:
        """Whether the period of an instant cannot have been overwritten yet."""
        return now - self.period(instant).start < self.seconds * self.slots


class Period(NamedTuple):
    """``start`` is in epoch seconds, so days are those of UTC."""

    tier: Tier
    start: int

    @property
    def end(self) -> int:
        return self.start + self.tier.seconds

    @property
    def slot(self) -> str:
        """The name of its document."""
        return f"{self.tier.prefix}{self.start // self.tier.seconds % self.tier.slots}"


MINUTE = Tier("m", 60, 25 * 60)
HOUR = Tier("h", 3600, 31 * 24)
DAY = Tier("d", 86_400, 32)
TIERS = (DAY, HOUR, MINUTE)


def cover(start: int, end: int, now: float) -> list[Period]:
    """The fewest periods that make up a range of whole minutes. The current hour and day hold
    nothing later than ``now``, so they may reach past an ``end`` that is not over yet."""
    periods: list[Period] = []
    while start < end:
        fitting = (tier.period(start) for tier in TIERS if start % tier.seconds == 0)
        periods.append(next(each for each in fitting if each.end <= end or end > now))
        start = periods[-1].end
    return periods
