"""Settle and renew a worker's messages, and administer queues."""

from __future__ import annotations

import math
import selectors
import socket
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from amqp.exceptions import AMQPNotImplementedError, NotFound
from kombu.exceptions import OperationalError

from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.drivers.base import Demand, Driver, NotPermitted, OnSent, logger
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

from .admin import AdminConnection, close_quickly, server_version
from .background import Background
from .channel import Channel, Handle
from .consumer_timeout import ConsumerTimeout, timed_out_channel
from .consumers import Consumers
from .deadlines import Deadlines
from .frames import read_in_batches
from .holding import HoldingQueues
from .own_queues import REVOCATIONS_TIMEOUT, OwnQueues
from .publisher import Publisher
from .queue_arguments import can_requeue, drops_returned, has_single_consumer
from .start_log import StartLog

__all__ = ["RabbitMQDriver"]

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
NOT_RETURNED = (
    "Cannot return the interrupted task %s to queue %r: %s. It stays in a queue taskmq.held.*, "
    "from which RabbitMQ moves it when it can."
)


class RabbitMQDriver(Driver):
    """Consumes from RabbitMQ; the package's docstring describes the design."""

    revocation_interval = 2.0
    revocations_wait = REVOCATIONS_TIMEOUT
    is_pushed = True
    settles_after_cancel = True

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        # A publisher that an alarm has blocked could not return the messages that it has read.
        self._reader, self._writer = AdminConnection(connection), AdminConnection(connection)
        self._background = Background(self.wake)
        self._own = OwnQueues(app, self._reader, self._writer)
        self._publisher = Publisher(self._own, self._background)
        self._starts = StartLog(
            self._background,
            self._own,
            partial(self.warn_once, NOT_COUNTED),
            learned.setdefault("starts", set()),
        )
        self._holding = HoldingQueues(
            connection, self._background, self._writer, partial(self.warn_once, NOT_RENEWED)
        )
        self._timeout: ConsumerTimeout = learned.setdefault("timeout", ConsumerTimeout(app))
        self._deadlines = Deadlines(self._timeout, app.amqp.queues)
        self._retired: Channel | None = None
        self._retired_at = 0.0
        self._to_return: list[Fetched] = []
        self._is_open = False

    # -- consuming

    def _open(self) -> None:
        connection = self.connection
        silence = 2 * connection.connection.heartbeat or SOCKET_TIMEOUT
        self.reply_timeout = min(silence, SOCKET_TIMEOUT)
        connection.connection.sock.settimeout(self.reply_timeout)
        read_in_batches(connection.connection)
        self._consumers = Consumers(self.app, connection, expects_quorum="quorum" in self.learned)
        self._wake_reader, self._wake_writer = socket.socketpair()
        self._wake_writer.setblocking(False)
        self._sockets = self._wake_reader, connection.connection.sock
        self._is_open = True

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        if not self._is_open:
            self._open()
        self._consumers.subscribe(queues)

    def fetch(self, demand: Demand) -> list[Fetched]:
        self._starts.slots = demand.minimum
        self._background.run_callbacks()
        self._publisher.send_batch()
        originals = self._adopt_copies()
        current = self._consumers.channel
        leaving = sum(each.channel is current for each in originals)
        try:  # the limits come first, or RabbitMQ would send another task for each original
            self._consumers.limit(demand, self._deadlines.long_running(current), leaving)
        finally:
            _ack_handles(originals)
        return self._consumers.fetch()

    def _adopt_copies(self) -> list[Handle]:
        """Hold messages by the copies that have arrived. Returns the originals, to acknowledge."""
        originals = []
        for fetched, copy in self._holding.take_copies().items():
            self._consumers.settled(fetched)
            originals.append(fetched.handle)
            fetched.handle, fetched.renewed_at = copy, time.monotonic()
        return originals

    def wait(self, timeout: float) -> None:
        timeout = 0.0 if self._holding.arrived else self._consumers.longest_wait(timeout)
        # py-amqp closes its socket when the connection fails, and gevent aborts the process if a
        # selector still watches it. So no selector outlives a wait.
        with selectors.DefaultSelector() as selector:
            for sock in self._sockets:
                if sock.fileno() >= 0:
                    selector.register(sock, selectors.EVENT_READ)
            ready = selector.select(timeout)
        if any(key.fileobj is self._wake_reader for key, _ in ready):
            self._wake_reader.recv(4096)

    def wake(self) -> None:
        if self._is_open:
            with suppress(OSError):
                self._wake_writer.send(b"!")

    def can_recover(self, error: Exception) -> bool:
        if isinstance(error, AMQPNotImplementedError):  # a quorum queue, by the vhost's default
            self.learned["quorum"] = True
        transient = NotFound, OperationalError  # NotFound: the queue's node is down
        is_timeout = timed_out_channel(error) is not None
        return is_timeout or isinstance(error, transient) or super().can_recover(error)

    # -- the consumer timeout

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self.connection.heartbeat_check(self.app.conf.broker_heartbeat_checkrate)
        self._starts.prune_if_idle()
        self._retire_channel()
        self._to_return = self._returnable(held)
        self._deadlines.update(held)
        due = self._deadlines.need_copies()
        copies_fail = bool(due) and not self._can_copy()
        if due and not copies_fail and not self._background.pending:
            queue = min(due, key=lambda fetched: fetched.renewed_at).queue
            self._holding.renew(queue, [fetched for fetched in due if fetched.queue == queue])
        return [
            fetched
            for fetched in due
            if self._deadlines.is_overdue(fetched, copies_fail=copies_fail)
        ]

    def _can_copy(self) -> bool:
        is_permitted = RESTRICTED not in self.learned and not self._holding.has_failed
        return is_permitted and server_version(self.connection) >= (3, 10)

    def _retire_channel(self) -> None:
        """Only one channel is retired at a time: if it lasts, the server has a longer timeout."""
        if self._retired and not self._retired.unsettled:
            retired, self._retired = self._retired, None
            retired.close()
        channel, queues = self._consumers.channel, self._consumers.queues
        if self._retired or not queues or any(map(has_single_consumer, queues.values())):
            return
        if channel.oldest_age() > self._deadlines.retirement_age(list(queues)):
            self._consumers.change_channel()
            self._retired, self._retired_at = channel, time.monotonic()

    def _returnable(self, held: Sequence[Fetched]) -> list[Fetched]:
        """The waiting tasks to publish again before the timeout, the oldest last."""
        if self._retired is None:
            return []
        retired_for, queues = time.monotonic() - self._retired_at, self._consumers.queues
        names = {name for name in queues if self._deadlines.should_return(name, retired_for)}
        found = [each for each in held if each.queue in names and not each.is_running]
        found = [each for each in found if each.handle.channel is self._retired]
        return sorted(found, key=lambda fetched: -fetched.handle.tag)

    def next_expiring(self) -> Fetched | None:
        """One at a time, and only into an empty queue, so that no length limit is exceeded."""
        if not self._to_return or self._background.pending or self._publisher.waiting:
            return None
        fetched = self._to_return.pop()
        self.wake()
        if self._consumers.takes_more(fetched.queue):
            return fetched
        self._to_return = [each for each in self._to_return if each.queue != fetched.queue]
        return None

    def resume(self, error: Exception) -> Callable[[Fetched], bool] | None:
        number = timed_out_channel(error)
        closed = next((each for each in self._channels() if each.id == number), None)
        if closed is None:
            return None
        self._timeout.learn(error, int(closed.oldest_age()))
        closed.close()  # first, so that the cancellations of its other consumers are ignored
        self._holding.forget(closed)
        self._consumers.forget(closed)
        if closed is self._retired:
            self._retired, self._to_return = None, []
        return lambda fetched: fetched.handle.channel is closed

    def _channels(self) -> list[Channel]:
        current = self._consumers.channel if self._is_open else None
        return [each for each in (current, self._retired, self._holding.channel) if each]

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        self._ack(messages)
        for fetched in messages:
            self._starts.end(fetched)

    def _ack(self, messages: Sequence[Fetched]) -> None:
        _ack_handles([fetched.handle for fetched in messages])
        for fetched in messages:
            self._forget(fetched)

    def ack_before_start(self, messages: Sequence[Fetched]) -> None:
        self.ack(messages)
        for channel in {fetched.handle.channel for fetched in messages}:
            channel.round_trip()
        self.wake()

    def can_requeue(self, fetched: Fetched) -> bool:
        queue = self.app.amqp.queues[fetched.queue]
        return can_requeue(queue, fetched) and not self._holding.holds(fetched)

    def requeue(self, messages: Sequence[Fetched]) -> None:
        for fetched in messages:
            if self._holding.holds(fetched):
                self.republish(fetched, redelivered=True)
            elif drops_returned(self.app.amqp.queues[fetched.queue]):
                self.republish(fetched)
            else:
                self._nack(fetched)

    def _nack(self, fetched: Fetched) -> None:
        fetched.handle.channel.requeue(fetched.handle.tag)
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
        if not self._holding.holds(fetched):
            fetched.handle.channel.reject(fetched.handle.tag, requeue=requeue)
            self._forget(fetched)
        elif requeue:
            self.republish(fetched, redelivered=True)
        else:  # only its own queue knows the dead-letter exchange
            headers = {k: v for k, v in fetched.message.headers.items() if k != "x-death"}
            fetched.message = fetched.message._replace(headers=headers)
            self.republish(fetched, rejected=True)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        def settle(error: Exception | None) -> None:
            if error is None:
                self._ack([fetched])
                return
            self._to_return, self._retired_at = [], math.inf  # the others are safer where they are
            if self._holding.holds(fetched):
                logger.warning(NOT_RETURNED, fetched.task_id, fetched.queue, error)
                self._holding.dead_letter(fetched)
            else:
                self._nack(fetched)

        self._holding.cancel(fetched)
        self._deadlines.forget(fetched)
        self.send(fetched.queue, fetched.copy(**notes), settle)

    def _forget(self, fetched: Fetched) -> None:
        self._consumers.settled(fetched)
        self._holding.cancel(fetched)
        self._deadlines.forget(fetched)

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
        if error := self._own.publish(queue, [message])[0]:
            raise error

    # -- administration

    def browse(self, queue: str) -> AbstractContextManager[list[Fetched]]:
        return self._own.browse(queue)

    def remove(self, fetched: Fetched) -> None:
        self._own.remove(fetched)

    def depth(self, queue: str) -> int:
        return self._reader.depth(queue)

    def purge(self, queue: str) -> int:
        with suppress(NotFound), self.app.connection_for_write() as connection:
            return int(connection.default_channel.queue_purge(queue) or 0)
        return 0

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
        if "consumer_timeout" not in options:
            found.append(
                "Workers expect a consumer_timeout of 30 minutes or more. If the server's is "
                "shorter, set the transport option of that name (seconds)."
            )
        return found

    def leave(self) -> None:
        """Finish publishing. A batch in flight is awaited, or its tasks could run twice."""
        self._starts.prune()
        deadline = time.monotonic() + LEAVE_TIMEOUT
        self._finish_background(deadline)
        _ack_handles(self._adopt_copies())  # or a late copy of a finished task would run again
        self._holding.delete_if_empty()
        self._finish_background(deadline)

    def _finish_background(self, deadline: float) -> None:
        """Each call in the background has a timeout of its own."""
        while self._background.pending or (self._publisher.waiting and time.monotonic() < deadline):
            self._publisher.send_batch()
            self.wait(0.1)
            self.connection.heartbeat_check()
            self._consumers.drain()
            self._background.run_callbacks()
            _ack_handles(self._adopt_copies())

    def close(self) -> None:
        close_quickly(self.connection, *(channel.amqp for channel in self._channels()))
        self._background.close()
        if not self._background.pending:  # otherwise they close when they are idle
            self._reader.close()
            self._writer.close()
        if self._is_open:
            self._wake_reader.close()
            self._wake_writer.close()


def _ack_handles(handles: Sequence[Handle]) -> None:
    tags: dict[Channel, list[int]] = defaultdict(list)
    for channel, tag in handles:
        tags[channel].append(tag)
    for channel, own in tags.items():
        channel.ack(own)
