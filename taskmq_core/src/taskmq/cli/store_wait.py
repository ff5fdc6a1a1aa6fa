"""Wait for an unavailable store at start-up (``Config.wait_for_store``)."""

from __future__ import annotations

import logging
import time

from taskmq import App
from taskmq.errors import TransportUnavailable
from taskmq.worker.store.backoff import Backoff

__all__ = ["wait_for_store"]

logger = logging.getLogger("taskmq.worker")


def wait_for_store(app: App) -> None:
    """Return once the store is open."""
    backoff = Backoff()
    while True:
        try:
            _ = app.capabilities
        except TransportUnavailable as error:
            if not backoff.failures:
                logger.warning("waiting for the store: %s", error)
            time.sleep(backoff.next())
        else:
            return
