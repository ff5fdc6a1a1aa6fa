"""An app's own connections to its Redis broker, which its messages and its job store share."""

from __future__ import annotations

import os
import threading
from collections.abc import Hashable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

from taskmq.base.deadlines import left
from taskmq.base.threads.group_commit import MAX_IN_FLIGHT, MAX_REQUEST_BYTES, GroupCommit
from taskmq.errors import StoreFull, TransportError, TransportTimeout, TransportUnavailable
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.options import Options
from taskmq.transports.redis.receipts import Receipt, receipt_for
from taskmq.transports.redis.replication import ReplicaWait
from taskmq.transports.redis.server import Command, Server
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.mode import connection_settings, has_socket_timeout, mode_of
from taskmq_celery.wire.pool_timeout import pool_timeout_error

from .pushes import identity_of, push_command, send_commands
from .replicated_pushes import is_in_batch, push_once
from .settings import store_options

__all__ = ["RedisClient", "client_of"]


def client_of(app: CeleryApp) -> RedisClient:
    """The client for this process and the current settings. Raises `taskmq.ConfigError`."""
    key, clients = (os.getpid(), connection_settings(app.conf, mode_of(app))), app._redis_clients
    client: RedisClient | None = clients.get(key)
    if client is None:
        client = clients.setdefault(key, RedisClient(app.conf, store_options(app)))
        for other in list(clients):
            if other != key and (outdated := clients.pop(other, None)):
                outdated.close()
    return client


class _Push(NamedTuple):
    key: str
    identity: Hashable
    payload: bytes


def _itself(identity: Hashable) -> Hashable:
    return identity


def _send(
    commands: Sequence[Command], wait: ReplicaWait | None, connection: DeadlineConnection
) -> object:
    if wait is not None:
        wait.require(connection)
    return send_commands(connection, commands, wait)


class RedisClient:
    """Connects on first use, with one connection for each concurrent call."""

    def __init__(self, conf: Any, options: Options) -> None:
        self.server = Server(options)
        slots = threading.Semaphore(size) if (size := conf.broker_pool_limit) else None
        self.reading = _PoolLimit(conf, options, slots, is_publish=False)
        self.publishing = _PoolLimit(conf, options, slots, is_publish=True)
        self._conf, self._prefix, self._may_push = conf, options.key_prefix, True
        self._groups: GroupCommit[_Push, bool] = GroupCommit(MAX_IN_FLIGHT, options.timeout)

    def push(self, key: str, message: Mapping[str, Any], payload: bytes) -> bool:
        """Push an encoded message to a list, and return whether that succeeded.

        If not, the caller publishes it through kombu, which takes over the receipt. Concurrent
        calls share a round trip, unless each has to learn of a busy pool.
        """
        identity = identity_of(key, message)

        def send(receipt: Receipt, wait: ReplicaWait | None) -> None:
            self.server.call(*push_command(self._prefix, key, payload, receipt), wait=wait)

        with self._groups as is_alone:
            if not is_alone and self._join(_Push(key, identity, payload)):
                return True
            while self._may_push:
                try:
                    with self.publishing:
                        push_once(self.server, identity, send)
                except TransportTimeout:  # without a timeout, kombu waits for a paused server too
                    if has_socket_timeout(self._conf):
                        break
                except (TransportUnavailable, StoreFull):
                    break
                except TransportError:
                    self._may_push = False
                else:
                    return True
        return False

    def _join(self, push: _Push) -> bool:
        has_own_wait = is_in_batch() or self._conf.broker_pool_acquire_timeout is not None
        if has_own_wait or len(push.payload) > MAX_REQUEST_BYTES or not self._may_push:
            return False
        return bool(self._groups.join(push, self._push_group))

    def _push_group(self, pushes: Sequence[_Push]) -> list[bool]:
        """After an error, each caller repeats its push with its own receipt."""
        with self.publishing, ExitStack() as receipts:
            commands = []
            for key, identity, payload in pushes:
                receipt = receipts.enter_context(receipt_for(_itself, identity))
                commands.append(push_command(self._prefix, key, payload, receipt))
            self.server.submit(lambda wait: self.server.session(partial(_send, commands, wait)))
        return [True] * len(pushes)

    def close(self) -> None:
        """Close the idle connections. The next call connects again."""
        self.server.close()


class _PoolLimit:
    """A ``with`` block that admits at most ``broker_pool_limit`` threads, if that is set.

    A publish raises kombu's ``OperationalError`` after ``broker_pool_acquire_timeout``. That is no
    `TransportError`, so the publish is not retried.
    """

    def __init__(
        self, conf: Any, options: Options, slots: threading.Semaphore | None, *, is_publish: bool
    ) -> None:
        self._conf, self._options, self._slots, self._is_publish = conf, options, slots, is_publish

    def __enter__(self) -> None:
        if self._slots is None or self._slots.acquire(blocking=False):
            return
        timeout = self._conf.broker_pool_acquire_timeout if self._is_publish else None
        if timeout is not None:
            if not self._slots.acquire(timeout=timeout):
                raise pool_timeout_error(self._conf)
        elif not self._slots.acquire(timeout=left(self._options.timeout)):
            raise TransportTimeout(
                f"{self._options.where}: all connections that broker_pool_limit allows are busy"
            )

    def __exit__(self, *error: object) -> None:
        if self._slots is not None:
            self._slots.release()
