"""The interface that a run needs from every broker."""

from __future__ import annotations

import itertools
import time
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from typing import Any

from compat.problems import Problem
from tests import services

from faults.observations import Evidence

ROLES = ("worker", "client")
# Longer than the visibility timeout on SQS, and than the shim's own queues keep a message.
HIDDEN_TIMEOUT = 90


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
    def take_messages(self) -> Iterator[tuple[str, bytes]]:
        """The messages that can be read now, each with its queue or key. It may delete them."""

    def hidden_messages(self) -> int:
        """How many messages the server has that `take_messages` has not returned."""
        return 0

    def release_hidden(self) -> None:  # noqa: B027  # most servers do it by themselves
        """Make the hidden messages readable soon."""

    def locate(self, keys: Collection[str]) -> dict[str, str]:
        """Where the server has each of these tasks. Call it after the workers have ended.

        Raises `Problem` rather than count a task as lost while some messages cannot be read.
        """
        places: dict[str, str] = {}
        deadline = time.monotonic() + HIDDEN_TIMEOUT
        for attempt in itertools.count():
            for place, data in self.take_messages():
                places |= {key: place for key in keys if key.encode() in data}
            if len(places) == len(keys) or not (hidden := self.hidden_messages()):
                break
            if time.monotonic() > deadline:
                raise Problem(f"{self.server} has {hidden} messages that no consumer can get")
            if attempt == 0:
                self.release_hidden()
            time.sleep(1)
        return places
