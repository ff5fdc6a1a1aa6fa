"""The queue maintenance of a worker with Lua: declarations, fanout, list watching and recovery."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress

import redis.exceptions

from taskmq.errors import TransportError
from taskmq.transports.redis.errors import FAILURES
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.polling import check_interval, polling_interval

from .claims import recover
from .fanout import FanoutReader
from .kombu_queues import KombuQueues, log_reconnect
from .pipelines import Options, Pipelines
from .settings import OWNERS, connection_options

__all__ = ["ListConsumer", "OnOutage"]

OnOutage = Callable[[Exception, float], None]
"""Gets each connection error, and the seconds since the connection was lost."""


class ListConsumer:
    """Declares the queues and watches their lists, until `listener` is closed.

    Raises `TransportError` if it cannot connect.
    """

    def __init__(
        self, app: CeleryApp, store: InboundStore, queues: Sequence[str], on_outage: OnOutage
    ) -> None:
        self._app, self._store, self._on_outage = app, store, on_outage
        self._lost_at: float | None = None
        self._queues = KombuQueues(app, store.lists.prefix, queues)
        fanout = FanoutReader(app, store.lists, queues, store.push_temporary)
        try:
            self.listener = store.watch(
                queues, check_interval(app.conf), polling_interval(app.conf)
            )
        except BaseException:
            fanout.close()
            raise
        self.listener.on_close.append(fanout.close)
        self.listener.on_reconnect = self._on_reconnect
        self.listener.on_failure = self._on_failure

    def _on_failure(self, error: Exception) -> None:
        """Report a lost connection. A timeout is not one: Celery's worker waits for a paused
        server."""
        is_lost = isinstance(error, (ConnectionError, redis.exceptions.ConnectionError))
        if is_lost or self._lost_at is not None:
            self._lost_at = self._lost_at or time.monotonic()
            self._on_outage(error, time.monotonic() - self._lost_at)

    def _on_reconnect(self) -> None:
        self._lost_at = None
        log_reconnect(self._app)
        self._queues.declare()  # a server that has restarted may have lost the bindings

    def sweep(self) -> None:
        """Return the messages of dead Celery workers, and of dead workers without Lua."""
        is_unfinished = False
        with suppress(TransportError):  # an ACL may hide the keys
            is_unfinished = self._queues.sweep(self._store.command)
        with suppress(TransportError, *FAILURES):
            is_unfinished = self._recover_claims() or is_unfinished
        if is_unfinished:
            self.listener.wake()  # a worker that was woken repeats its maintenance soon

    def _recover_claims(self) -> bool:
        prefix = self._store.lists.prefix
        if not self._store.command("EXISTS", prefix + OWNERS):
            return False
        with closing(Pipelines(self._server())) as redis:
            recover(redis, prefix)
        return True

    def _server(self) -> Options:
        """kombu finds the server that answers in a failover list."""
        with self._app.connection_for_read() as connection:
            if connection.alt:
                connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
            return connection_options(self._app, connection)
