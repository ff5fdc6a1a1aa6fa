"""Fail over between Redis servers that are listed in order."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import redis
from redis.connection import AbstractConnection

if TYPE_CHECKING:
    from .links import Link

__all__ = ["FailoverLink"]

UNREACHABLE = (redis.ConnectionError, redis.TimeoutError, OSError)


class FailoverLink:
    """Uses one server until a call to it fails, then the first that answers."""

    def __init__(self, links: Sequence[Link]) -> None:
        self._links = links
        self._current: Link | None = None

    def call(self, *command: bytes | str) -> Any:
        try:
            return self._server().call(*command)
        except UNREACHABLE:
            self._current = None  # the command is not repeated: it may have taken effect
            raise

    def subscriber(self) -> AbstractConnection:
        try:
            return self._server().subscriber()
        except UNREACHABLE:
            self._current = None
            raise

    def close(self) -> None:
        for link in self._links:
            link.close()

    def _server(self) -> Link:
        current = self._current
        if current is None:
            current = self._current = next(filter(_answers, self._links[:-1]), self._links[-1])
        return current


def _answers(link: Link) -> bool:
    try:
        link.call("PING")
    except UNREACHABLE:
        return False
    return True
