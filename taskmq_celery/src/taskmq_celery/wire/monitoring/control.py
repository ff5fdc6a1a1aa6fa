"""Send the dashboard's commands through Celery's remote control."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from kombu.exceptions import ContentDisallowed

from taskmq.errors import ConfigError, TaskmqError, TransportUnavailable
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.kombu_sockets import socket_options

from .messages import ACCEPTED, read_reply

__all__ = ["CeleryControl"]

REPLY_TIMEOUT = 5.0


class CeleryControl:
    """Implements `taskmq.transport.remote_control.RemoteControl`."""

    def __init__(self, app: CeleryApp) -> None:
        self._app = app

    def revoke(self, job_ids: Sequence[str], *, terminate: bool) -> None:
        with _engine_errors():
            self._app.control.revoke(list(job_ids), terminate=terminate)

    def stop_worker(self, name: str) -> None:
        self._ask(name, "ping")  # a shutdown has no reply
        with _engine_errors():
            self._app.control.shutdown(destination=[name])

    def resize_worker(self, name: str, slots: int) -> None:
        reports = read_reply("stats", {name: self._ask(name, "stats")})
        current = reports[0].concurrency if reports else None
        if current is None:
            raise ConfigError(f"worker {name} does not report its size in JSON or msgpack")
        if slots == current:
            return
        command = "pool_grow" if slots > current else "pool_shrink"
        reply = self._ask(name, command, n=abs(slots - current))
        if "ok" not in reply:
            raise ConfigError(f"worker {name} refused: {reply.get('error', 'no reason given')}")

    def _ask(self, name: str, command: str, **arguments: int) -> Mapping[str, Any]:
        """A worker's reply; empty if reading it would need a serializer that is not accepted."""
        app = self._app
        if not carries_control(app.conf.broker_write_url):
            raise ConfigError("this broker has no remote control: send the worker a signal")
        options = socket_options(app.conf)
        with _engine_errors(), app.connection_for_write(transport_options=options) as connection:
            connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
            mailbox = app.control.mailbox(connection)
            mailbox.accept, mailbox.uses_pool = ACCEPTED, False
            try:
                replies = mailbox.call([name], command, arguments, timeout=REPLY_TIMEOUT)
            except ContentDisallowed:
                return {}
        if not replies:
            raise ConfigError(
                f"worker {name} did not answer within {REPLY_TIMEOUT:g} s: it has stopped, has "
                "remote control switched off, or is a busy solo worker of real Celery"
            )
        reply = replies[0].get(name) if isinstance(replies[0], dict) else None
        return reply if isinstance(reply, dict) else {}


@contextmanager
def _engine_errors() -> Iterator[None]:
    try:
        yield
    except TaskmqError:
        raise
    except Exception as error:  # any broker client's error
        raise TransportUnavailable(str(error)) from error
