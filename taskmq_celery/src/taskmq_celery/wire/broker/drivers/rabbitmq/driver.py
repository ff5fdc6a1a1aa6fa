"""Settle and renew a worker's messages, and administer queues."""

from __future__ import annotations

import selectors
import socket
import time
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from amqp.exceptions import AMQPNotImplementedError, NotFound
from kombu.exceptions import OperationalError

from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.delayed_delivery import is_quorum
from taskmq_celery.wire.broker.drivers.base import Demand, Driver, NotPermitted, OnSent
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .admin import AdminConnection, close_quickly
from .background import BATCH, Background
from .consumer_timeout import ConsumerTimeout
from .holding import HoldingQueues
from .publisher import Publisher
from .start_log import StartLog
from .task_channel import Handle, TaskChannel

__all__ = ["RabbitMQDriver"]

RENEW_AFTER, GIVE_UP_AFTER = 1 / 3, 5 / 6
"""Shares of the consumer timeout."""
SOCKET_TIMEOUT = 30.0
LEAVE_TIMEOUT = 8.0
RESTRICTED = (
    "This RabbitMQ user cannot use queues named taskmq.* (%s). Without them, a long task is "
    "acknowledged shortly before consumer_timeout, a task that kills its worker is not capped, "
    "revocations reach running workers only, and dead letters are rejected instead of kept. Grant "
    r"configure, write and read on ^taskmq\. and write on amq.default."
)
NOT_COUNTED = "Cannot count the starts of redelivered tasks at present, so they run uncounted: %s"
NOT_RENEWED = "Cannot renew the messages of long tasks at present: %s"


class RabbitMQDriver(Driver):
    """Consumes from RabbitMQ; the package's docstring describes the design."""

    revocation_interval = 2.0
    is_pushed = True

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        # A publisher that an alarm has blocked could not return the messages that it has read.
        self._reader, self._writer = AdminConnection(connection), AdminConnection(connection)
        self._background = Background(self.wake)
        self._publisher = Publisher(self._writer, self._background, app.amqp.queues.__getitem__)
        self._starts = StartLog(
            self._background,
            self._reader,
            self._publisher.publish,
            partial(self.warn_once, NOT_COUNTED),
            learned.setdefault("starts", set()),
        )
        self._holding = HoldingQueues(
            connection,
            self._background,
            self._writer,
            self._on_copy,
            partial(self.warn_once, NOT_RENEWED),
        )
        self._timeout: ConsumerTimeout = learned.setdefault("timeout", ConsumerTimeout(app))
        self._is_open = False

    # -- consuming

    def _open(self) -> None:
        connection = self.connection
        silence = 2 * connection.connection.heartbeat or SOCKET_TIMEOUT
        connection.connection.sock.settimeout(min(silence, SOCKET_TIMEOUT))
        self._tasks = TaskChannel(self.app, connection, expects_quorum="quorum" in self.learned)
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wake_writer.setblocking(False)
        self._selector = selectors.DefaultSelector()
        for source in (self._wake_reader, connection.connection.sock):
            self._selector.register(source, selectors.EVENT_READ)
        self._is_open = True

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        if not self._is_open:
            self._open()
        self._tasks.subscribe(queues)

    def fetch(self, demand: Demand) -> list[Fetched]:
        self._background.run_callbacks()
        self._publisher.send_batch()
        return self._tasks.fetch(demand)

    def wait(self, timeout: float) -> None:
        for key, _ in self._selector.select(0 if self._tasks.has_arrivals else timeout):
            if key.fileobj is self._wake_reader:
                self._wake_reader.recv(4096)

    def wake(self) -> None:
        if self._is_open:
            with suppress(OSError):
                self._wake_writer.send(b"!")

    def can_recover(self, error: Exception) -> bool:
        if isinstance(error, AMQPNotImplementedError):  # a quorum queue, by the vhost's default
            self.learned["quorum"] = True
        elif self._is_open and self._timeout.learn(error, self._oldest_age()):
            return True
        transient = NotFound, OperationalError  # NotFound: the queue's node is down
        return isinstance(error, transient) or super().can_recover(error)

    def _oldest_age(self) -> int:
        ages = [int(time.monotonic() - item.renewed_at) for item in self._holding.held]
        return max([self._tasks.oldest_age(), *ages])

    # -- holding

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self.connection.heartbeat_check(self.app.conf.broker_heartbeat_checkrate)
        self._starts.prune_if_idle()
        expiring = []
        for name in {fetched.queue for fetched in held}:
            before = time.monotonic() - self._timeout.of(name) * RENEW_AFTER
            if due := [item for item in held if item.renewed_at < before and item.queue == name]:
                expiring += self._renew(name, due)
        return expiring

    def _renew(self, name: str, due: list[Fetched]) -> list[Fetched]:
        """Renew messages. Returns the ones to `republish`, and the running ones that cannot be
        renewed.

        Copies of waiting tasks go through their own queue if they would come straight back.
        A requeue is the last resort: it is subject to the queue's TTL and delivery limit.
        """
        overdue = [fetched for fetched in due if self._is_overdue(fetched)]
        if self._background.pending or self._publisher.waiting:
            return overdue
        # From a holding queue, a message returns minutes late if its own queue is full by then.
        to_hold = [item for item in due if item.is_running or item in self._holding.held]
        waiting = [item for item in due if not (item.is_running or item in self._holding.held)]
        if not waiting or self._is_bounded(name):
            direct = []
        elif self._tasks.takes_more(name):
            direct = waiting[:BATCH]
        else:
            direct, to_hold = [], to_hold + waiting
        if to_hold and self._tasks.server_version() >= (3, 10) and RESTRICTED not in self.learned:
            self._holding.renew(name, to_hold)
        return overdue + direct

    def _is_bounded(self, name: str) -> bool:
        is_declared = "reject-publish" in str(self._tasks.arguments(name).get("x-overflow"))
        return is_declared or name in self._publisher.were_full

    def _is_overdue(self, fetched: Fetched) -> bool:
        age = time.monotonic() - fetched.renewed_at
        return age > self._timeout.of(fetched.queue) * GIVE_UP_AFTER

    def _on_copy(self, fetched: Fetched, tag: int) -> None:
        self._ack([fetched])
        fetched.handle, fetched.renewed_at = Handle(tag, None), time.monotonic()

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        self._ack(messages)
        for fetched in messages:
            self._starts.end(fetched)

    def _ack(self, messages: Sequence[Fetched]) -> None:
        self._tasks.ack([fetched for fetched in messages if fetched.handle.consumer])
        for fetched in messages:
            if fetched.handle.consumer is None:
                self._holding.channel.basic_ack(fetched.handle.tag)
            self._forget(fetched)

    def ack_before_start(self, messages: Sequence[Fetched]) -> None:
        self.ack(messages)
        self._tasks.round_trip()
        if any(fetched.handle.consumer is None for fetched in messages):
            self._holding.round_trip()
        self.wake()

    def can_requeue(self, fetched: Fetched) -> bool:
        return fetched.handle.consumer is not None and self._tasks.can_requeue(fetched)

    def requeue(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            if fetched.handle.consumer is None:
                self._replace(fetched, redelivered=True)
            else:
                self._return(fetched)

    def _return(self, fetched: Fetched) -> None:
        if fetched.handle.consumer is None:
            self._holding.dead_letter(fetched.handle.tag)
        else:
            self._tasks.requeue(fetched)
        self._forget(fetched)

    def retry(self, fetched: Fetched) -> None:
        requeue = partial(self._reject, fetched, requeue=True)
        if self._starts.end(fetched):  # the next worker must not count this run as a crash
            self._starts.prune(then=requeue)
        else:
            requeue()

    def reject(self, fetched: Fetched) -> None:
        self._starts.end(fetched)
        self._reject(fetched, requeue=False)

    def _reject(self, fetched: Fetched, *, requeue: bool) -> None:
        if fetched.handle.consumer is not None:
            self._tasks.reject(fetched, requeue=requeue)
            self._forget(fetched)
        elif requeue:
            self._replace(fetched, redelivered=True)
        else:  # only its own queue knows the dead-letter exchange
            headers = {k: v for k, v in fetched.message.headers.items() if k != "x-death"}
            fetched.message = fetched.message._replace(headers=headers)
            self._replace(fetched, rejected=True)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        is_classic = not is_quorum(self.app.amqp.queues[fetched.queue])
        if is_classic and self._is_overdue(fetched) and self.can_requeue(fetched):
            self.requeue([fetched])  # it keeps its place before the backlog
        else:
            self._replace(fetched, **notes)

    def _replace(self, fetched: Fetched, **notes: Any) -> None:
        def settle(error: Exception | None) -> None:
            if error is None:
                self._ack([fetched])
            else:
                self._return(fetched)

        self._holding.cancel(fetched)
        self.send(fetched.queue, fetched.copy(**notes), settle)

    def _forget(self, fetched: Fetched) -> None:
        self._holding.cancel(fetched)
        self._holding.held.discard(fetched)

    # -- counting crashes

    def load_crashes(self, fetched: Fetched) -> bool:
        return RESTRICTED in self.learned or self._starts.load(fetched)

    def crashes(self, fetched: Fetched) -> int:
        return 1 + self._starts.count(fetched)

    def record_start(self, fetched: Fetched) -> None:
        if RESTRICTED not in self.learned:
            self._starts.add(fetched)

    def save_starts(self) -> bool:
        return self._starts.save()

    # -- publishing

    def send(self, queue: str, message: BrokerMessage, then: OnSent) -> None:
        self._publisher.waiting[queue].append((message, then))
        self.wake()

    def put(self, queue: str, message: BrokerMessage) -> None:
        if error := self._publisher.publish(queue, [message])[0]:
            raise error

    # -- administration

    def browse(self, queue: str) -> AbstractContextManager[list[Fetched]]:
        return self._reader.browse(queue)

    def remove(self, fetched: Fetched) -> None:
        fetched.handle.ack()

    def depth(self, queue: str) -> int:
        return self._reader.depth(queue)

    def purge(self, queue: str) -> int:
        with suppress(NotFound), self.app.connection_for_write() as connection:
            return int(connection.default_channel.queue_purge(queue) or 0)
        return 0

    def has_exchange(self, name: str) -> bool:
        with suppress(NotFound), self._reader.channel() as channel:
            channel.exchange_declare(name, "direct", passive=True)
            return True
        return False

    def risks(self) -> list[str]:
        try:
            self._reader.delete("taskmq.check")  # it does not exist
        except NotPermitted as error:
            self.learned[RESTRICTED] = True
            return [RESTRICTED % error]
        except (OSError, OperationalError, *self.connection.connection_errors) as error:
            return [f"Cannot open a second connection to RabbitMQ, for taskmq.* queues: {error}"]
        return []

    def findings(self) -> list[str]:
        found, options = self.risks(), self.app.conf.broker_transport_options or {}
        if not options.get("confirm_publish"):
            found.append(
                "Only workers wait for publisher confirms. As with Celery, other producers can "
                "lose a task when RabbitMQ fails: set the transport option confirm_publish."
            )
        if "consumer_timeout" not in options:
            found.append(
                "Workers renew long tasks and ETA tasks every 10 minutes. If the server's "
                "consumer_timeout is shorter, set the transport option of that name (seconds)."
            )
        return found

    def leave(self) -> None:
        """Finish publishing. A batch in flight is awaited, or its tasks could run twice."""
        self._starts.prune()
        deadline = time.monotonic() + LEAVE_TIMEOUT
        while self._background.pending or (self._publisher.waiting and time.monotonic() < deadline):
            self._publisher.send_batch()
            self.wait(0.1)
            self.connection.heartbeat_check()
            self._tasks.drain()
            self._background.run_callbacks()
        self._holding.delete_if_empty()

    def close(self) -> None:
        channels = [self._tasks.channel, self._holding.channel] if self._is_open else []
        close_quickly(self.connection, *channels)
        self._background.close()
        if not self._background.pending:  # otherwise they close when they are idle
            self._reader.close()
            self._writer.close()
        if self._is_open:
            self._selector.close()
            self._wake_reader.close()
            self._wake_writer.close()
