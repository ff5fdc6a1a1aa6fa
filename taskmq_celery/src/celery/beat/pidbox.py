"""Let beat answer liveness probes: ``celery inspect ping -d celerybeat@host``."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from typing import Any

from kombu.pidbox import Node

from celery import beat
from celery.utils.collections import AttributeDict
from celery.utils.nodenames import default_nodename, host_format
from celery.utils.time import humanize_seconds

from .scheduler import DEFAULT_MAX_INTERVAL

__all__ = ("BeatPidbox", "beat_nodename")

NODENAME_DEFAULT = "celerybeat"
GIVEN_UP = (
    "beat: could not connect to the broker for remote control, and has stopped answering: %r "
    "(retries are set by broker_connection_retry, broker_connection_retry_on_startup and "
    "broker_connection_max_retries)"
)


def beat_nodename(hostname: str | None = None) -> str:
    """A beat's node name, by default ``celerybeat@host``."""
    return host_format(default_nodename(hostname, NODENAME_DEFAULT))


class _Stopping(BaseException):
    """Raised to abandon a connection attempt on shutdown."""


class _BeatNode(Node):
    """Does not reply while the scheduler hangs, so that probes fail."""

    beat_pidbox: Any = None

    def dispatch(self, method: str, *args: Any, **kwargs: Any) -> Any:
        box = self.beat_pidbox
        if box is not None and box.is_stale():
            beat.warning(
                "beat: not answering %r: the schedule was last checked %.1f seconds ago",
                method,
                box.tick_age(),
            )
            return None
        base_dispatch: Any = Node.dispatch
        return base_dispatch(self, method, *args, **kwargs)


class BeatPidbox:
    """Answers ``ping`` for a `Service` from a separate thread, as long as the service ticks."""

    retry_interval = 5.0
    """Seconds between the loss of a connection and the next attempt."""
    join_timeout = 3.0
    min_tick_age = 60.0
    """The lower bound of the default `max_tick_age`."""

    def __init__(self, service: Any) -> None:
        self.service = service
        self.app = service.app
        self.hostname = beat_nodename(service.hostname)
        self.state = AttributeDict(app=self.app, hostname=self.hostname)
        node_cls: Any = _BeatNode
        self.node = node_cls(
            self.hostname,
            state=self.state,
            handlers={"ping": self._ping},
            mailbox=self.app.control.mailbox,
        )
        self.node.beat_pidbox = self
        self.thread: threading.Thread | None = None
        self.first_connection_attempt = True
        self._shutdown = threading.Event()

    def _ping(self, state: Any, **_kwargs: Any) -> dict[str, str]:
        return {"ok": "pong"}

    # -- health ------------------------------------------------------------------------------

    @property
    def max_tick_age(self) -> float:
        """Seconds without a tick after which the scheduler counts as hung; 0 disables the check."""
        given = self.app.conf.beat_remote_control_max_tick_age
        if given is not None:
            return float(given)
        service = self.service
        interval = service.effective_max_interval or service.max_interval or DEFAULT_MAX_INTERVAL
        return max(2.0 * interval, self.min_tick_age)

    def tick_age(self) -> float | None:
        """Seconds since the last tick; ``None`` before the first."""
        last = self.service._last_tick
        return None if last is None else time.monotonic() - last

    def is_stale(self) -> bool:
        """Whether the scheduler hangs."""
        age, limit = self.tick_age(), self.max_tick_age
        return bool(age is not None and limit and age > limit)

    # -- lifecycle ---------------------------------------------------------------------------

    def fanout_support(self) -> tuple[bool, Any]:
        """Whether the broker supports broadcasts, and its transport name."""
        connection = self.app.connection_for_read()
        try:
            return connection.supports_exchange_type("fanout"), connection.transport_cls
        finally:
            connection.release()

    def start(self) -> None:
        """Start answering, if the broker supports broadcasts."""
        if self.thread is not None:
            return
        supported, transport = self.fanout_support()
        if not supported:
            beat.warning("beat: no remote control: the broker %s cannot broadcast", transport)
            return
        self._shutdown.clear()
        self.first_connection_attempt = True
        self.thread = threading.Thread(target=self._loop, name="beat-pidbox", daemon=True)
        self.thread.start()

    def stop(self) -> None:
        """Stop answering."""
        self._shutdown.set()
        if self.thread is None:
            return
        self.thread.join(timeout=self.join_timeout)
        if self.thread.is_alive():
            beat.warning(
                "beat: remote control did not stop after %s",
                humanize_seconds(self.join_timeout),
            )
        else:
            self.thread = None

    # -- the thread --------------------------------------------------------------------------

    def _loop(self) -> None:
        while not self._shutdown.is_set():
            connected = False
            try:
                connection = self._connect()
                connected = True
                with connection as open_connection:
                    self._consume_from(open_connection)
            except _Stopping:
                return
            except Exception as exc:
                if self._shutdown.is_set():
                    return
                if not connected:
                    beat.error(GIVEN_UP, exc)
                    beat.warning("beat: remote control is over: %r", exc)
                    return
                beat.warning("beat: remote control lost its connection: %r", exc)
                if not self.app.conf.broker_connection_retry:
                    return
                self._shutdown.wait(self.retry_interval)

    def _connect(self) -> Any:
        connection = self.app.connection_for_read()
        retries = self._retries()
        self.first_connection_attempt = False
        try:
            connection.ensure_connection(
                self._error_handler, retries, callback=self._abort_if_stopping
            )
        except BaseException:
            connection.release()
            raise
        return connection

    def _retries(self) -> Any:
        """The connection retry limit. ``broker_connection_retry_on_startup`` governs the first
        attempt."""
        conf = self.app.conf
        should_retry = conf.broker_connection_retry
        if self.first_connection_attempt and conf.broker_connection_retry_on_startup is not None:
            should_retry = conf.broker_connection_retry_on_startup
        return conf.broker_connection_max_retries if should_retry else 0

    def _abort_if_stopping(self) -> None:
        if self._shutdown.is_set():
            raise _Stopping

    def _error_handler(self, exc: Exception, interval: float) -> None:
        delay = humanize_seconds(interval, "in", " ")
        beat.error("beat: remote control: %s. Trying again %s...", exc, delay)

    def _consume_from(self, connection: Any) -> None:
        channel = connection.channel()
        self.node.channel = channel
        consumer = self.node.listen(channel=channel, callback=self.on_message)
        try:
            while not self._shutdown.is_set():
                with suppress(TimeoutError):
                    connection.drain_events(timeout=1.0)
        finally:
            with suppress(Exception):  # the connection may be broken
                consumer.cancel()

    def on_message(self, body: Any, message: Any) -> None:
        """Handle a known command. Errors are logged and do not stop the thread."""
        if not isinstance(body, dict) or body.get("method") not in self.node.handlers:
            return
        try:
            self.node.handle_message(body, message)
        except Exception as exc:
            beat.error("beat: remote control: %r failed: %r", body["method"], exc, exc_info=True)
