"""Interrupt a result write that waits for Redis, when the worker stops or the master changes."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any, TypeAlias

from celery._bridge.execution.outages import is_outage
from taskmq_celery.execution import shutdown_deadline

__all__ = ("following_master", "interruptible")

if TYPE_CHECKING:  # a mixin for redis-py's connections, whose annotations are incomplete
    _Base: TypeAlias = Any
else:
    _Base = object

CHECK_INTERVAL = 1.0


class _Interruptible(_Base):  # type: ignore[misc]  # see _Base
    timeout_error: type[Exception]

    def connect(self, *args: Any, **kwargs: Any) -> Any:
        shutdown_deadline.check()
        try:
            return super().connect(*args, **kwargs)
        except Exception:
            shutdown_deadline.note_failure()
            raise

    def read_response(self, *args: Any, **kwargs: Any) -> Any:
        if shutdown_deadline.is_bounded():
            try:
                self._wait_for_reply()
            except AttributeError:  # redis-py 8 needs select.poll, which eventlet removes
                pass
            except BaseException:
                shutdown_deadline.note_failure()
                self.disconnect()  # the reply may still come
                raise
        try:
            return super().read_response(*args, **kwargs)
        except Exception as error:
            if is_outage(error):  # a healthy server may refuse a command of the handshake
                shutdown_deadline.note_failure()
            raise

    def _wait_for_reply(self) -> None:
        timeout, began_at = self.socket_timeout or float("inf"), time.monotonic()
        while not self.can_read(timeout=min(CHECK_INTERVAL, timeout)):
            shutdown_deadline.note_failure()
            shutdown_deadline.check()
            if time.monotonic() - began_at >= timeout or self.is_superseded():
                raise self.timeout_error("Timeout reading from socket")

    def is_superseded(self) -> bool:
        """Whether another server has taken this one's place."""
        return False


@cache
def interruptible(connection_class: type, timeout_error: type[Exception]) -> type:
    """A subclass whose waits end at `shutdown_deadline`. ``timeout_error`` is the driver's."""
    if issubclass(connection_class, _Interruptible):
        return connection_class
    bases = (_Interruptible, connection_class)
    return type(connection_class.__name__, bases, {"timeout_error": timeout_error})


def following_master(
    connection_class: type, find_master: Callable[[], tuple[str, int] | None]
) -> type:
    """A subclass of an `interruptible` class that stops waiting for a silent server once
    ``find_master`` names another. It returns ``None`` if it cannot tell."""

    def is_superseded(connection: _Interruptible) -> bool:
        return find_master() not in (None, (connection.host, connection.port))

    return type(connection_class.__name__, (connection_class,), {"is_superseded": is_superseded})
