"""Let monitoring agents send their last data before an exit that skips ``atexit``."""

from __future__ import annotations

import logging
import os
import sys

__all__ = ["flush_agents"]

logger = logging.getLogger("taskmq.pools")


def flush_agents() -> None:
    """Flush the agents that the application has imported. An error is logged."""
    for name in ("sentry_sdk", "ddtrace"):
        if (agent := sys.modules.get(name)) is None:
            continue
        try:
            (agent.tracer if name == "ddtrace" else agent).flush()
        except Exception:
            logger.exception("process %d could not flush %s", os.getpid(), name)
