"""Elect one leading scheduler per store, with a named lease."""

from __future__ import annotations

import logging
import os
import socket

from taskmq.base.clock import Clock
from taskmq.errors import TransportError
from taskmq.jobs.ids import new_id
from taskmq.transport import NamedLeases

__all__ = ["RENEW", "TTL", "Leadership"]

logger = logging.getLogger("taskmq.scheduler")

NAME = "scheduler"
TTL = 6.0
"""The lease duration in seconds: the longest time without a leader after a crash."""
RENEW = 1.5
"""Seconds between renewals, and between the followers' attempts to acquire it."""
MARGIN = 1.0
"""The leader stops trusting its lease this many seconds before it ends."""


class Leadership:
    """One scheduler's view of the leader lease.

    The lease is trusted for less than its TTL, measured from before the request on both the
    monotonic and the wall clock, so a suspended leader notices before it acts. A duplicate enqueue
    is harmless, because runs have idempotency keys.
    """

    def __init__(self, leases: NamedLeases, clock: Clock, name: str = NAME) -> None:
        self._name = name
        self._scope = "" if name == NAME else f" ({name})"
        self.owner = f"{socket.gethostname()}:{os.getpid()}:{new_id()}"
        self._leases = leases
        self._clock = clock
        self._since: tuple[float, float] | None = None

    @property
    def is_trusted(self) -> bool:
        """Whether the lease is certainly still held."""
        return self._since is not None and self._age() < TTL - MARGIN

    def hold(self) -> bool:
        """Acquire the lease, or renew it when it is time. Raises `TransportError`."""
        if self._since is not None and self._age() < RENEW:
            return True
        asked = self._clock.monotonic(), self._clock.now()
        led = self.is_trusted
        if not self._leases.acquire(self._name, self.owner, TTL):
            if self._since is not None:
                logger.warning("lost leadership to another scheduler%s", self._scope)
            self._since = None
            return False
        if not led:
            logger.info("this scheduler is the leader%s", self._scope)
        self._since = asked
        return self.is_trusted

    def release(self) -> None:
        """Release the lease, so that another scheduler can lead at once."""
        if self._since is None:
            return
        self._since = None
        try:
            self._leases.surrender(self._name, self.owner)
        except TransportError as error:
            logger.warning("cannot release the leader lease; it will expire: %s", error)

    def _age(self) -> float:
        since = self._since  # read once: `is_trusted` may be called from another thread
        if since is None:
            return TTL
        monotonic, wall = since
        return max(self._clock.monotonic() - monotonic, abs(self._clock.now() - wall))
