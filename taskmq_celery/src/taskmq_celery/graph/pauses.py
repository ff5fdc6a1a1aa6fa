"""Wait through a pause of the Redis server, as a Celery producer does."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from taskmq.errors import TransportTimeout
from taskmq_celery.wire.mode import has_socket_timeout

__all__ = ["through_pauses"]

T = TypeVar("T")


def through_pauses(conf: Any, call: Callable[[], T]) -> T:
    """Repeat a call that gets no reply, unless the app has set a timeout for its broker.

    kombu would block on its socket meanwhile. ``call`` must be safe to repeat.
    """
    while True:
        try:
            return call()
        except TransportTimeout:
            if has_socket_timeout(conf):
                raise
