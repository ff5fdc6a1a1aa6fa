"""The interface that a run needs from every broker."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import Any

from tests import services

from faults.observations import Evidence

ROLES = ("worker", "client")


class Broker(ABC):
    """Workers and clients each reach the server through a proxy."""

    def __init__(self, stack: ExitStack, server: services.Service, *, proxied: bool = True) -> None:
        self.server = server
        roles = ROLES if proxied else ()
        self.proxies = {role: stack.enter_context(services.Proxy(server)) for role in roles}

    @abstractmethod
    def settings(self, role: str) -> dict[str, Any]:
        """The Celery settings of a worker or a client."""

    def variables(self, role: str) -> dict[str, str]:
        """The environment variables of a worker or a client."""
        return {}

    def measure(self, evidence: Evidence) -> None:  # noqa: B027  # optional
        """Add the server's own statistics at the end of a run."""

    @abstractmethod
    def contents(self) -> bytes:
        """Every stored message. Call it after the workers have ended; it may empty the queues."""
