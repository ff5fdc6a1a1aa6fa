"""The worker's side of remote control: receive commands from the broker and reply."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from celery._bridge.supervision import SupervisedThread
from celery.utils.collections import AttributeDict
from celery.utils.log import get_logger
from celery.utils.shutdown_requests import shutdown_on_exit
from taskmq_celery.kombu_private import own_channel
from taskmq_celery.wire.kombu_sockets import SubscriptionCheck, is_py_amqp, socket_options
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.reconnecting import connect_unless

from .control import Panel, active, ping, query_task, reserved, scheduled
from .eventloop import call_on
from .health import stall_of
from .reconnecting import RetryLogger, one_line

__all__ = ("Pidbox", "gPidbox")

logger = get_logger(__name__)
connection_logger = get_logger("celery.worker.consumer.connection")

RETRY_POLICY = {"interval_start": 2, "interval_step": 2, "interval_max": 32}
"""The reconnection backoff, in seconds."""

START_TIMEOUT = 2.0
"""Seconds that worker startup waits for the mailbox to listen."""
POLL_INTERVAL = 0.5
"""Seconds between checks of the stop flag, and the first backoff after an error."""
MAX_BACKOFF = 10.0
AMQP_TIMEOUT = 30.0


class Pidbox:
    """Receives one worker's commands in a separate thread, so it replies while tasks run, in any
    pool. The commands themselves run on the hub.

    It reconnects after an outage, and logs it unless the task consumer does. An exception from a
    command becomes the reply.
    """

    _errors: tuple[type[BaseException], ...] = (OSError,)
    """The exception types that signal a lost connection."""

    def __init__(self, c: Any) -> None:
        self.consumer = c
        self.node: Any = None
        """The kombu mailbox node, while listening."""
        self.connection: Any = None
        self._thread: threading.Thread | None = None
        self._listening = threading.Event()
        # Plain flags, not Events: signal handlers set them and may interrupt one another.
        self._stopped = self._should_reconnect = False
        self._was_connected = False

    @property
    def _logs_outages(self) -> bool:
        return not broker_of(self.consumer.app.conf).has_kombu_consumer

    def start(self, c: Any) -> None:
        """Start the thread, and wait up to `START_TIMEOUT` for it to listen."""
        self._thread = SupervisedThread(copy_context().run, "celery-pidbox", (self.loop, c))
        self._thread.start()
        self._listening.wait(START_TIMEOUT)

    def stop(self, c: Any) -> None:
        """Stop handling commands. Returns immediately; safe in a signal handler."""
        self._stopped = True

    def shutdown(self, c: Any) -> None:
        """Stop, and wait briefly for the thread to disconnect."""
        self._stopped = True
        if self._thread is not None:
            self._thread.join(2 * POLL_INTERVAL)

    def reset(self) -> None:
        """Reconnect to the broker."""
        self._should_reconnect = True

    def on_stop(self) -> None:
        """Called after disconnecting."""
        self.node = self.connection = None

    @property
    def _should_stop(self) -> bool:
        return self._stopped or self.consumer.closing

    def loop(self, c: Any) -> None:
        """Handle commands until stopped, reconnecting after errors."""
        backoff = POLL_INTERVAL
        while not self._should_stop:
            self._listening.clear()
            try:
                if (connection := self._connect()) is not None:
                    self._serve_and_close(connection)
            except Exception as error:  # any error: a new connection may succeed
                if self._listening.is_set():
                    backoff = POLL_INTERVAL
                    if isinstance(error, self._errors):
                        if self._logs_outages:
                            c.on_connection_error_after_connected(error)
                        continue
                logger.warning(
                    "Remote control: %s; trying again in %.1f s", one_line(error), backoff
                )
                self._sleep(backoff)
                backoff = min(2 * backoff, MAX_BACKOFF)
            finally:
                self.on_stop()

    def _serve_and_close(self, connection: Any) -> None:
        with connection:
            if not is_py_amqp(connection):
                self._serve(connection)
                return
            connection.connection.sock.settimeout(AMQP_TIMEOUT)
            try:
                self._serve(connection)
            except self._errors:
                connection.collect()  # closing a half-open connection would wait for an answer
                self.consumer.app._forget_pool()  # its pooled connections are dead too
                raise

    def _sleep(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while not self._should_stop and time.monotonic() < until:
            time.sleep(min(POLL_INTERVAL, seconds))

    def _connect(self) -> Any:
        """Open a connection, with retries. Returns ``None`` if the pidbox stops meanwhile."""
        app = self.consumer.app
        options = socket_options(app.conf)
        if options:
            options["health_check_interval"] = 0  # `SubscriptionCheck` tests the connection
        # Without heartbeats, a load balancer silently drops this idle connection.
        connection = app.connection_for_read(
            heartbeat=self.consumer.amqheartbeat, transport_options=options
        )
        self._errors = (*connection.recoverable_connection_errors, OSError)
        tries = RetryLogger(connection, app.conf.broker_connection_max_retries)
        if not connect_unless(
            lambda: self._should_stop,
            connection,
            errback=tries if self._logs_outages else None,
            reraise_as_library_errors=False,
            **RETRY_POLICY,
        ):
            return None
        if self._logs_outages and (self._was_connected or tries.count):
            connection_logger.info("Connected to %s", connection.as_uri())
        self._was_connected = True
        return connection

    def _serve(self, connection: Any) -> None:
        consumer = self.consumer
        channel = own_channel(connection)
        self.connection, self._should_reconnect = connection, False
        conf, mailbox, source = (
            consumer.app.conf,
            consumer.app.control.mailbox(connection),
            connection,
        )
        subscribes = broker_of(conf).broadcasts_by_pubsub
        if subscribes:
            source = SubscriptionCheck(conf, connection, channel)
            # The pool's connections have no timeout, so a reply could wait for ever.
            mailbox.uses_pool = conf.broker_read_url != conf.broker_write_url
        self.node = mailbox.Node(
            consumer.hostname,
            state=AttributeDict(
                app=consumer.app,
                hostname=consumer.hostname,
                consumer=consumer,
                tset=set,
            ),
            handlers=Panel.data,
            channel=channel,
        )
        self.node.handle = partial(self._handle, self.node.handle)
        self.node.listen(channel, callback=self.on_message)
        try:
            if subscribes:  # kombu subscribes in the first call, and Redis keeps no commands
                with suppress(TimeoutError):
                    source.drain_events(timeout=POLL_INTERVAL)
        finally:
            self._listening.set()
        while not (self._should_stop or self._should_reconnect):
            connection.heartbeat_check(consumer.app.conf.broker_heartbeat_checkrate)
            try:
                source.drain_events(timeout=POLL_INTERVAL)
            except TimeoutError:
                continue

    def _handle(self, handle: Callable[..., Any], method: str, arguments: Any = None) -> Any:
        call = partial(handle, method, arguments)
        command, controller = Panel.data.get(method), self.consumer.controller
        if command in (active, query_task, reserved, scheduled) and controller is not None:
            controller.inspection.catch_up()  # not on the hub, which the engine may wait for
        return call() if command is ping else call_on(self.consumer.hub, call)

    def on_message(self, body: Any, message: Any) -> None:
        """Run a command, unless the pidbox is stopped."""
        if self._should_stop:
            return
        try:
            if body.get("method") == "ping" and (stall := stall_of(self.consumer.controller)):
                # Any reply, even an error, would count as a pong.
                logger.warning("Not answering a ping: %s", stall)
                return
            self.node.state.is_directed = bool(body.get("destination") or body.get("pattern"))
            with shutdown_on_exit():
                self.node.handle_message(body, message)
        except Exception as error:
            # The command ran, but its reply could not be sent.
            logger.exception("Remote control: cannot reply to %r", body.get("method"))
            if body.get("reply_to"):
                self.node.reply(
                    {self.node.hostname: {"error": repr(error)}},
                    **body["reply_to"],
                    ticket=body.get("ticket"),
                )


gPidbox = Pidbox  # noqa: N816  # Celery's name
"""Celery has a separate class for green pools. `Pidbox` works with every pool."""
