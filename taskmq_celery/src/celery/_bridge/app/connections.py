"""Connections to the broker through kombu, with the ``broker_*`` settings applied."""

from __future__ import annotations

import os
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from threading import get_ident
from typing import TYPE_CHECKING, Any

from kombu.exceptions import LimitExceeded
from kombu.utils.imports import symbol_by_name

from taskmq.base.first_use import cached_property
from taskmq_celery.wire.pool_timeout import pool_timeout_error

from .kombu_without_lua import tolerate_denied_scripts

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from celery.app.amqp import AMQP
    from celery.app.utils import Settings
    from taskmq.base.threads.group_commit import GroupCommit

__all__ = ("Connected",)

REDIS_TRANSPORTS = ("redis", "rediss", "sentinel")
AMQP_TRANSPORTS = (None, "amqp", "amqps", "pyamqp")

_held: ContextVar[tuple[int, int, Any] | None] = ContextVar("held_producer", default=None)
"""The id of an app, that of a thread, and their producer."""


class Connected:
    """The connection methods of `celery.app.base.Celery`."""

    amqp_cls: Any = "celery.app.amqp:AMQP"
    conf: Settings
    _amqp_groups: GroupCommit[Any, bool] | None = None
    _templates: dict[str, Any]
    """By task name; see `celery._bridge.publishing.templates`."""
    _redis_clients: dict[object, Any]
    """See `taskmq_celery.wire.redis.client`."""
    _confirms_publishes = False
    _pool: tuple[int, Any] | None = None

    @cached_property
    def amqp(self) -> AMQP:
        """Queues, routes and messages."""
        amqp: AMQP = symbol_by_name(self.amqp_cls)(app=self)
        return amqp

    def connection_for_read(self, url: str | None = None, **kwargs: Any) -> Any:
        """A connection for consuming messages: to ``broker_read_url``, or ``url``."""
        return self._connection(url or self.conf.broker_read_url, **kwargs)

    def connection_for_write(self, url: str | None = None, **kwargs: Any) -> Any:
        """A connection for publishing messages: to ``broker_write_url``, or ``url``."""
        return _confirming(self._connection(url or self.conf.broker_write_url, **kwargs))

    def connection(
        self,
        hostname: str | None = None,
        userid: str | None = None,
        password: str | None = None,
        virtual_host: str | None = None,
        port: int | None = None,
        ssl: Any = None,
        connect_timeout: float | None = None,
        transport: Any = None,
        transport_options: dict[str, Any] | None = None,
        heartbeat: float | None = None,
        login_method: str | None = None,
        failover_strategy: Any = None,
        **kwargs: Any,
    ) -> Any:
        """A connection that is not yet open; see `connection_for_read` and its counterpart.

        Missing arguments come from the ``broker_*`` settings. ``hostname`` may be a URL.
        """
        connection = self._connection(
            hostname or self.conf.broker_write_url,
            userid=userid,
            password=password,
            virtual_host=virtual_host,
            port=port,
            ssl=ssl,
            connect_timeout=connect_timeout,
            transport=transport,
            transport_options=transport_options,
            heartbeat=heartbeat,
            login_method=login_method,
            failover_strategy=failover_strategy,
            **kwargs,
        )
        return _confirming(connection)

    broker_connection = connection

    def _connection(
        self,
        url: Any,
        userid: str | None = None,
        password: str | None = None,
        virtual_host: str | None = None,
        port: int | None = None,
        ssl: Any = None,
        connect_timeout: float | None = None,
        transport: Any = None,
        transport_options: dict[str, Any] | None = None,
        heartbeat: float | None = None,
        login_method: str | None = None,
        failover_strategy: Any = None,
        **kwargs: Any,
    ) -> Any:
        from taskmq_celery.configuration.broker_urls import (  # slow to import
            connection_url,
            store_connection,
            tls_from_url,
        )
        from taskmq_celery.configuration.url_options import url_options

        conf, either = self.conf, self.either
        connection_cls: Callable[..., Any] = self.amqp.Connection
        if store := store_connection(self, url):
            return connection_cls(
                transport="celery._bridge.control.store_channel:Transport", **store
            )
        login: dict[str, Any] = {
            "userid": userid or conf.broker_user,
            "password": password or conf.broker_password,
            "login_method": login_method or conf.broker_login_method,
            "ssl": either("broker_use_ssl", ssl) or tls_from_url(url) or False,
        }
        address = {
            "port": port or conf.broker_port,
            "virtual_host": virtual_host or conf.broker_vhost,
            "transport": transport or conf.broker_transport,
            "failover_strategy": failover_strategy or conf.broker_failover_strategy,
        }
        options = {**(conf.broker_transport_options or {}), **(transport_options or {})}
        url_timeout, options = url_options(url, options, login["ssl"])
        timeouts: dict[str, Any] = {
            "connect_timeout": either("broker_connection_timeout", url_timeout, connect_timeout),
            "heartbeat": heartbeat,  # only if the caller will send them
        }
        if str(url).startswith("sqla"):  # SQLAlchemy refuses options that it does not know
            options = {k: v for k, v in options.items() if k not in ("lease", "state")}
        try:
            connection = connection_cls(
                connection_url(url),
                transport_options=options,
                **login,
                **address,
                **timeouts,
                **kwargs,
            )
        except AttributeError:  # how kombu's Redis transport fails without its driver
            if str(url).startswith(REDIS_TRANSPORTS):
                from taskmq.base.imports import import_optional  # it loads the engine

                import_optional("redis", "redis")
            raise
        if connection.transport_cls in REDIS_TRANSPORTS:
            from .kombu_demotion import follow_failovers  # needs redis-py
            from .kombu_older_redis import accept_older_redis

            accept_older_redis()
            tolerate_denied_scripts()
            follow_failovers(conf.event_exchange)
        elif connection.transport_cls == "filesystem":
            from .kombu_filesystem import hide_unfinished_files  # rarely needed

            hide_unfinished_files(connection.get_transport_cls().Channel)
        return connection

    def either(self, default_key: str, *defaults: Any) -> Any:
        """The first of ``defaults`` that is not ``None``, else the setting."""
        given = next((value for value in defaults if value is not None), None)
        return self.conf[default_key] if given is None else given

    # -- pools -------------------------------------------------------------------------------

    @property
    def pool(self) -> Any:
        """Connections for writing, ``broker_pool_limit`` of them. A forked child has its own."""
        pid, entry = os.getpid(), self._pool
        if entry is None or entry[0] != pid:
            created = self._new_pool()
            entry = self._pool  # another thread may have finished first
            if entry is None or entry[0] != pid:
                entry = self._pool = pid, created
        return entry[1]

    def _new_pool(self) -> Any:
        """A fully configured pool that has not connected yet."""
        pool = self.amqp.connection_pool(self.conf.broker_pool_limit)
        if self._confirms_publishes and pool.connection.transport.driver_name == "py-amqp":
            from taskmq_celery.wire.amqp_confirms import Publisher, confirm_publishes  # slow import

            is_safe = pool.connection.transport_options.get("confirm_publish", True)
            publisher = Publisher.WORKER if is_safe else Publisher.DRAINING_WORKER
            confirm_publishes(pool.connection, publisher)
        return pool

    def _confirm_publishes(self) -> None:
        """Make pooled producers those of a worker, here and in forked children. They wait for
        RabbitMQ's confirms, because a worker must not acknowledge a task before its retry or
        successor is safe. ``confirm_publish=False`` skips that wait only during an alarm.
        """
        if not self._confirms_publishes:
            self._confirms_publishes = True
            self._close_pool()

    @property
    def producer_pool(self) -> Any:
        """Producers on the connections of `pool`."""
        return self.amqp.producer_pool

    def connection_or_acquire(
        self, connection: Any = None, pool: bool = True, *_: Any, **__: Any
    ) -> AbstractContextManager[Any]:
        """``connection``, or a pooled one that is released at the end of the ``with`` block."""
        if connection:
            return nullcontext(connection)
        return self._acquired() if pool else self._opened()

    default_connection = connection_or_acquire

    def producer_or_acquire(self, producer: Any = None) -> AbstractContextManager[Any]:
        """``producer``, or a pooled one that is released at the end of the ``with`` block."""
        producer = producer or self._held_producer()
        return nullcontext(producer) if producer else self._acquired_producer()

    def _held_producer(self) -> Any:
        held = _held.get()
        return held[2] if held and held[:2] == (id(self), get_ident()) else None

    @contextmanager
    def _holding_producer(self, given: Any) -> Iterator[Any]:
        """Within the block, this thread's publishes share one producer."""
        with self.producer_or_acquire(given) as producer:
            token = _held.set((id(self), get_ident(), producer))
            try:
                yield producer
            finally:
                _held.reset(token)

    default_producer = producer_or_acquire

    @contextmanager
    def _acquired(self) -> Iterator[Any]:
        with self._acquire_from(self.pool) as connection:
            yield connection

    @contextmanager
    def _opened(self) -> Iterator[Any]:
        with self.connection_for_write() as connection:
            yield connection

    @contextmanager
    def _acquired_producer(self) -> Iterator[Any]:
        with self._acquire_from(self.producer_pool) as producer:
            yield producer

    def _acquire_from(self, pool: Any) -> Any:
        try:
            return pool.acquire(block=True, timeout=self.conf.broker_pool_acquire_timeout)
        except LimitExceeded as error:
            raise pool_timeout_error(self.conf) from error

    def _forget_pool(self) -> None:
        """Open new connections from now on. Closing the old ones would hang if they are dead."""
        self._pool = None
        self.amqp.forget_producers()

    def _forget_publishers(self) -> None:
        """Drop the templates, and close the Redis connections that they publish through."""
        self._templates.clear()
        clients, self._redis_clients = self._redis_clients, {}
        for client in list(clients.values()):
            client.close()

    def _close_pool(self) -> None:
        """Close the connections of this process; the next use opens them again."""
        pool, self._pool = self._pool, None
        if pool is not None and pool[0] == os.getpid():
            pool[1].force_close_all()
        self.amqp.forget_producers()


def _confirming(connection: Any) -> Any:
    """Have RabbitMQ confirm the connection's publishes, unless ``confirm_publish`` is off."""
    is_amqp = connection.transport_cls in AMQP_TRANSPORTS
    if is_amqp and connection.transport_options.get("confirm_publish", True):
        from taskmq_celery.wire.amqp_confirms import Publisher, confirm_publishes  # slow import

        confirm_publishes(connection, Publisher.APPLICATION)
    return connection
