"""Tell the store that it may just have come back. See `taskmq.transport.lease_grace`."""

from __future__ import annotations

import logging

from taskmq.base.deadlines import within
from taskmq.errors import TransportUnavailable
from taskmq.transport import NamedLeases
from taskmq.transport.lease_grace import OWNER, RECONNECTED

__all__ = ["Reconnection"]

logger = logging.getLogger("taskmq.worker")

TIMEOUT = 1.0
"""Seconds. In an outage, each attempt to reach the store takes this much longer."""


class Reconnection:
    """Asks for a grace period of ``period`` seconds at the start and after each outage.

    Without a period it does nothing.
    """

    def __init__(self, store: NamedLeases, period: float | None) -> None:
        self.is_pending = True
        """Set it after a call to the store has failed."""
        self._store = store
        self._period = period

    def announce(self) -> None:
        """Call it while `is_pending`, before a call that reclaims. Raises nothing."""
        try:
            if self._period is not None:
                with within(TIMEOUT):
                    self._store.acquire(RECONNECTED, OWNER, self._period)
        except TransportUnavailable:
            return
        except Exception as error:  # the store still postpones the leases that it finds late
            logger.debug("cannot ask for a grace period: %s", error)
        self.is_pending = False
