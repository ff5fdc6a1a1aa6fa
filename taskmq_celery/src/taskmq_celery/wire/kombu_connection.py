"""The class of an app's broker connections."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable, Mapping
from functools import cache, cached_property
from typing import Any

import kombu.connection

from taskmq.base.drivers.amqp_frames import MAX_SILENCE, FrameReader
from taskmq.base.drivers.redis_tls import is_verified, verified
from taskmq_celery.kombu_private import parameter_setter

__all__ = ["Connection", "checks_certificate"]

AMQP_ADVICE = (
    ". For a self-signed server, set broker_use_ssl={'ca_certs': '/path/to/certificate.pem'}, and "
    "add 'server_hostname' if the certificate has another name. {'cert_reqs': ssl.CERT_NONE} turns "
    "the check off"
)


class Connection(kombu.connection.Connection):
    """A kombu connection that checks TLS certificates and host names unless its settings say
    otherwise, and that fails if the broker goes silent in the middle of a message."""

    def _init_params(self, *args: Any, **params: Any) -> None:
        transport, given = params.get("transport"), params.get("ssl")
        # For Redis, kombu accepts any certificate by default, and ignores a bare True.
        if transport == "rediss" or (given and transport in ("redis", "sentinel")):
            params["ssl"] = verified(given if isinstance(given, Mapping) else {})
        parameter_setter(super())(*args, **params)

    def create_transport(self) -> Any:
        transport = super().create_transport()  # type: ignore[no-untyped-call]  # kombu's
        if transport.driver_name == "py-amqp":
            establish = transport.establish_connection

            def establish_connection() -> Any:
                connection = _with_tls_checks(self, establish) if self.ssl else establish()
                FrameReader.of(connection)
                return connection

            transport.establish_connection = establish_connection
        elif transport.driver_name == "redis":
            parameter_setter(super())  # without it, no certificate would be checked
            transport.Channel = _with_subscription_timeout(transport.Channel)
        return transport

    def Pool(self, limit: int | None = None, **options: Any) -> Any:  # noqa: N802  # kombu's name
        return _Pool(self, limit, **options)  # type: ignore[no-untyped-call]  # kombu's


class _Pool(kombu.connection.ConnectionPool):
    def new(self) -> Any:
        """Newer versions of kombu fill a pool with a class of their own, which lacks the checks."""
        connection = super().new()  # type: ignore[no-untyped-call]  # kombu's
        if not isinstance(connection, Connection):
            connection.__class__ = _with_checks(connection.__class__)
        return connection


@cache
def _with_checks(pooled_class: Any) -> type:
    return type(pooled_class.__name__, (Connection, pooled_class), {})


def checks_certificate(connection: Any) -> bool:
    """For a connection that uses TLS."""
    given = connection.ssl if isinstance(connection.ssl, Mapping) else {}
    return is_verified(given) and given.get("cert_reqs") != ssl.CERT_NONE


def _with_tls_checks(connection: Any, establish: Callable[[], Any]) -> Any:
    """Connect to RabbitMQ. The settings are restored, since the next host has another name."""
    given, host = connection.ssl, connection.hostname
    options = dict(given) if isinstance(given, Mapping) else {}
    if checks_certificate(connection):
        options["server_hostname"] = options.get("server_hostname") or host or "localhost"
        if options.get("context"):
            options["context"] = {"check_hostname": True, **options["context"]}
        else:
            options["cert_reqs"] = options.get("cert_reqs") or ssl.CERT_REQUIRED
    connection.ssl = options
    try:
        return establish()
    except ssl.SSLCertVerificationError as error:
        error.strerror = f"{error.strerror}{AMQP_ADVICE}"
        raise
    finally:
        connection.ssl, connection.hostname = given, host  # kombu replaces "localhost"


@cache
def _with_subscription_timeout(channel_class: Any) -> type:
    """kombu reads a subscription once its socket is readable, in redis-py's blocking mode. That
    mode can ignore ``socket_timeout``."""

    class Channel(channel_class):  # type: ignore[misc]  # Redis's, Sentinel's or a user's
        @cached_property
        def subclient(self) -> Any:
            client = super().subclient
            _limit_blocking_reads(client, self.socket_timeout or MAX_SILENCE)
            return client

    return Channel


def _limit_blocking_reads(pubsub: Any, limit: float) -> None:
    parse = pubsub.parse_response

    def parse_response(block: bool = True, timeout: float = 0) -> Any:
        if not block:
            return parse(block=False, timeout=timeout)
        began = time.monotonic()
        response = parse(block=False, timeout=limit)
        # A recent redis-py keeps half a message instead of raising, and kombu would ask forever.
        if response is None and time.monotonic() - began >= limit:
            pubsub.connection.disconnect()
            raise ConnectionError(f"Redis sent part of a message, then nothing for {limit:g} s")
        return response

    pubsub.parse_response = parse_response
