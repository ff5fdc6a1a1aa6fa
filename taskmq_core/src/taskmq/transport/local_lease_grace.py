"""The grace period after an outage, for servers that have no place to record it.

This is for streams and for kombu's SQL tables. Job stores use `taskmq.transport.lease_grace`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Generic, TypeVar

from taskmq.base.clock import real_monotonic

from .lease_grace import grace_period

__all__ = ["SilentHolders"]

K = TypeVar("K", bound=Hashable)

MAX_SILENT_LEASES = 10
"""A process that has seen no outage reclaims at once after this many leases of silence. Otherwise
workers that live for less than a grace period would never reclaim."""


class SilentHolders(Generic[K]):
    """Presumes a holder dead once this process has watched its silence for a grace period.

    The watch begins before the lease ends, so without an outage the grace period costs no time.
    """

    def __init__(self, monotonic: Callable[[], float] = real_monotonic) -> None:
        self._monotonic = monotonic
        self._watched: dict[K, tuple[float, float]] = {}  # since when, and the last silence
        self._has_seen_outage = False

    def record_outage(self) -> None:
        self._watched.clear()
        self._has_seen_outage = True

    def dead(self, holders: Mapping[K, tuple[float, float]]) -> set[K]:
        """Takes the seconds since each holder's last renewal and its lease, as just read."""
        now, before, dead = self._monotonic(), self._watched, set()
        self._watched = {}
        for key, (silent_for, lease) in holders.items():
            period = grace_period(lease)
            if silent_for < lease - period:
                continue
            since, last_silence = before.get(key, (now, 0.0))
            if silent_for < max(last_silence, now - since):  # it has renewed in between
                since = now
            self._watched[key] = since, silent_for
            is_long_gone = silent_for >= MAX_SILENT_LEASES * lease and not self._has_seen_outage
            if is_long_gone or (silent_for >= lease and now - since >= period):
                dead.add(key)
        return dead
