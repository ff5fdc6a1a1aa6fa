"""The worker's end of remote control: takes commands from the broker and answers them."""

from __future__ import annotations

import threading
import time
from typing import Any

from celery.utils.collections import AttributeDict
from celery.utils.log import get_logger
from celery.utils.shutdown_requests import shutdown_on_exit
from taskmq_celery.wire.kombu_channels import own_channel
from taskmq_celery.wire.kombu_sockets import SubscriptionCheck, is_py_amqp, socket_options
from taskmq_celery.wire.mode import broker_kind, is_redis

from .control import Panel
from .reconnecting import Tries, one_line

__all__ = ("Pidbox", "gPidbox")

logger = get_logger(__name__)
connection_logger = get_logger("celery.worker.consumer.connection")

LATER = {"interval_start": 2, "interval_step": 2, "interval_max": 32}
"""Seconds between two tries to connect: at first, more each time, at most."""

PATIENCE = 2.0
"""Longest time in seconds that a worker's start waits for its mailbox."""
PAUSE = 0.5
"""Longest time in seconds until the thread notices that it is to end."""
LONGEST_PAUSE = 10.0
AMQP_TIMEOUT = 30.0


class Pidbox:
    """Serves one worker, in a thread of its own: it answers while tasks run, in any pool.

    It reconnects after an outage, and logs it unless the task consumer does. An exception from a
    command becomes the reply.
    """

    _errors: tuple[type[BaseException], ...] = (OSError,)
    """What a lost connection raises."""

    def __init__(self, c: Any) -> None:
        self.consumer = c
        self.node: Any = None
        """Kombu's, while it listens."""
        self.connection: Any = None
        self._thread: threading.Thread | None = None
        self._listening = threading.Event()
        # No event: it is set by signal handlers, which may interrupt one another.
        self._stopped = self._anew = False
        self._was_connected = False

    @property
    def _logs_outages(self) -> bool:
        return broker_kind(self.consumer.app.conf) != "kombu"

    def start(self, c: Any) -> None:
        """Returns when commands are heard, or the broker takes longer than `PATIENCE`."""
        self._thread = threading.Thread(
            target=self.loop, args=(c,), name="celery-pidbox", daemon=True
        )
        self._thread.start()
        self._listening.wait(PATIENCE)

    def stop(self, c: Any) -> None:
        """Obey no more. Returns at once; safe in a signal handler."""
        self._stopped = True

    def shutdown(self, c: Any) -> None:
        """Wait until it has left the broker, if that takes no longer than usual."""
        self._stopped = True
        if self._thread is not None:
            self._thread.join(2 * PAUSE)

    def reset(self) -> None:
        """Leave the broker, and listen to it anew, over another connection."""
        self._anew = True

    def on_stop(self) -> None:
        """When it has left the broker: nothing is heard."""
        self.node = self.connection = None

    @property
    def _is_over(self) -> bool:
        return self._stopped or self.consumer.closing

    def loop(self, c: Any) -> None:
        """Listen and obey until it is stopped; connect anew as often as it takes."""
        pause = PAUSE
        while not self._is_over:
            self._listening.clear()
            try:
                self._serve_once()
            except _StoppedError:
                return
            except Exception as error:  # whatever it is: the next connection may be better
                if self._listening.is_set():
                    pause = PAUSE
                    if isinstance(error, self._errors):
                        if self._logs_outages:
                            c.on_connection_error_after_connected(error)
                        continue
                logger.warning("Remote control: %s; trying again in %.1f s", one_line(error), pause)
                self._sleep(pause)
                pause = min(2 * pause, LONGEST_PAUSE)
            finally:
                self.on_stop()

    def _serve_once(self) -> None:
        with self._connect() as connection:
            if not is_py_amqp(connection):
                self._serve(connection)
                return
            connection.connection.sock.settimeout(AMQP_TIMEOUT)
            try:
                self._serve(connection)
            except self._errors:
                connection.collect()  # closing a half-open connection would wait for an answer
                self.consumer.app._forget_pool()  # or a reply would first try one that is dead too
                raise

    def _sleep(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while not self._is_over and time.monotonic() < until:
            time.sleep(min(PAUSE, seconds))

    def _connect(self) -> Any:
        """A connection that is open. Raises `_StoppedError`."""
        app = self.consumer.app
        options = socket_options(app.conf)
        if options:
            options["health_check_interval"] = 0  # `SubscriptionCheck` tests the connection
        # Without heartbeats a load balancer drops this idle connection, and nobody notices.
        connection = app.connection_for_read(
            heartbeat=self.consumer.amqheartbeat, transport_options=options
        )
        self._errors = (*connection.recoverable_connection_errors, OSError)
        tries = Tries(connection, app.conf.broker_connection_max_retries)

        def go_on() -> None:
            if self._is_over:
                raise _StoppedError

        connection.ensure_connection(
            tries if self._logs_outages else None,
            callback=go_on,
            reraise_as_library_errors=False,
            **LATER,
        )
        if self._logs_outages and (self._was_connected or tries.count):
            connection_logger.info("Connected to %s", connection.as_uri())
        self._was_connected = True
        return connection

    def _serve(self, connection: Any) -> None:
        consumer = self.consumer
        channel = own_channel(connection)
        self.connection, self._anew = connection, False
        conf, mailbox, source = (
            consumer.app.conf,
            consumer.app.control.mailbox(connection),
            connection,
        )
        if is_redis(conf):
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
        self.node.listen(channel, callback=self.on_message)
        self._listening.set()
        while not (self._is_over or self._anew):
            connection.heartbeat_check(consumer.app.conf.broker_heartbeat_checkrate)
            try:
                source.drain_events(timeout=PAUSE)
            except TimeoutError:
                continue

    def on_message(self, body: Any, message: Any) -> None:
        """Obey a command, unless it is stopped."""
        if self._is_over:
            return
        try:
            self.node.state.is_directed = bool(body.get("destination") or body.get("pattern"))
            with shutdown_on_exit():
                self.node.handle_message(body, message)
        except Exception as error:
            # The command was carried out, but its answer did not get away.
            logger.exception("Remote control: cannot reply to %r", body.get("method"))
            if body.get("reply_to"):
                self.node.reply(
                    {self.node.hostname: {"error": repr(error)}},
                    **body["reply_to"],
                    ticket=body.get("ticket"),
                )


gPidbox = Pidbox  # noqa: N816  # Celery's name
"""Celery has another one where a pool has green threads: this one has a thread in any pool."""


class _StoppedError(Exception):
    """It is to end, and does not wait for the broker any more."""
