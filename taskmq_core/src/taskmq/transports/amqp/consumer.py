"""Receive notices in one thread with its own connection, for all exchanges of a transport.

A queue is consumed while an exchange has room for its jobs. The prefetch count ("credit") is that
room, rounded up to a power of two so that it rarely changes, and doubled for large batches. The
broker sends no more unacknowledged messages than that. The consumer is cancelled when an exchange
was filled and no other follows at once, or when arrivals stay unclaimed. Its arrivals are then
requeued for other workers.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import SchemaMismatch, TransportError
from taskmq.jobs.ids import random_fraction
from taskmq.transports._wakeups import WakeupSocket

from .broker import Broker, Link
from .buffer import Arrival, NoticeBuffer
from .errors import translate
from .notice import load
from .tags import Tags
from .topology import Declared, Topology

__all__ = ["Consumer"]

logger = logging.getLogger("taskmq.amqp")

MAX_CREDIT = 1024
BATCH = 16
"""This much room implies short jobs, so the next batch is prefetched while one is claimed."""
LINGER = 0.05
"""Seconds to keep consuming after a filled exchange, since the next usually follows soon."""
UNCLAIMED = 1.0
"""Seconds after which unclaimed arrivals are requeued."""
SILENCE_CHECK = 5.0
"""The most seconds between two reads without heartbeats. A read notices a silent broker."""
FIRST_PAUSE, LONGEST_PAUSE = 0.1, 5.0
"""The reconnect backoff in seconds. It doubles each time, with up to 50% jitter."""
UNTIL_READY, UNTIL_CONSUMED = 2.0, 0.2
"""Seconds for which an exchange waits for the first connection, and for a queue to be consumed."""
FIRST, AFTER_SOME, IN_ALL = 5, 0.15, 2.5
"""Multiples of ``patience``: the wait for a connection's first arrival, for each further arrival,
and in total."""


@dataclass
class Demand:
    credit: int
    cancel_at: float | None = None


class Consumer:
    """Collects arrivals in ``buffer``, and calls ``on_arrival`` with the name of the queue."""

    def __init__(self, broker: Broker, on_arrival: Callable[[str], None]) -> None:
        self._broker = broker
        self._topology = Topology(broker)
        self._on_arrival = on_arrival
        self._link: Link | None = None
        self._wakeup: WakeupSocket | None = None
        self.renew()

    def renew(self) -> None:
        """Reset all state: at construction, and in a forked child."""
        if self._link is not None:
            self._link.abandon()
        self._close_wakeup()
        self.buffer = NoticeBuffer()
        self.is_up = False
        self._link = None
        self._number = 0  # counts the connections
        self._tags = Tags()
        self._thread: threading.Thread | None = None
        self._stop = threading.Event()
        self._starting = True  # the first connection attempt has not finished
        self._has_received = False  # on this connection
        self._quiet = False  # the broker was silent although the store had jobs
        self._schema_error: TransportError | None = None
        self._demand: dict[str, Demand] = {}
        self._consumed: dict[str, int] = {}
        self._acks: deque[Arrival] = deque()

    # -- exchanges ---------------------------------------------------------------------------

    def want(self, queues: Iterable[str], room: int) -> None:
        """Announce an exchange with ``room`` for jobs of these queues.

        Raises `SchemaMismatch` if the broker has one of the queues with other properties.
        """
        credit = min(MAX_CREDIT, 1 << (room - 1).bit_length())
        if room >= BATCH:
            credit *= 2
        is_new = False
        with self.buffer.changed:
            for queue in queues:
                self._demand[queue] = Demand(credit)
                consumed = self._consumed.get(queue, 0)
                is_new = is_new or consumed < credit or consumed > 4 * credit
            if self._thread is None and not self._stop.is_set():
                self._start()
        if self._schema_error is not None:
            raise self._schema_error
        if is_new:
            self._wake_thread()

    def satisfied(self, queues: Iterable[str]) -> None:
        """Record that an exchange was filled."""
        at = time.monotonic() + LINGER
        with self.buffer.changed:
            for queue in queues:
                if queue in self._demand:
                    self._demand[queue].cancel_at = at
        self._wake_thread()

    def done(self, arrivals: Iterable[Arrival]) -> None:
        """Acknowledge these arrivals. The store now accounts for their jobs."""
        self._acks.extend(arrivals)
        self._wake_thread()

    def await_arrivals(self, queues: Sequence[str], count: int, *, some: bool) -> bool:
        """Wait for messages about jobs that the store has, and return whether any arrived.

        ``some``: other jobs are already reserved, so the wait is shorter.
        """
        with self.buffer.changed:
            longest = UNTIL_READY if self._starting else UNTIL_CONSUMED
            self.buffer.changed.wait_for(lambda: self._is_ready(queues), longest)
            self._starting = False
        if not self.is_up or self._quiet:
            return self.buffer.count(queues) > 0
        patience = self._broker.options.patience
        if not self._has_received:  # a new connection's first message takes longer
            patience *= FIRST
            self._has_received = True
        has_arrivals = self.buffer.wait(
            queues,
            count,
            first=patience * AFTER_SOME if some else patience,
            next_=self._broker.options.patience * AFTER_SOME,
            longest=patience * IN_ALL,
        )
        self._quiet = not has_arrivals
        return has_arrivals

    def _is_ready(self, queues: Sequence[str]) -> bool:
        """Whether the queues are being consumed, or the broker is unreachable."""
        if self.is_up:
            return all(queue in self._consumed for queue in queues)
        return not self._starting

    def close(self) -> None:
        """Requeue all arrivals and close the connection."""
        self._stop.set()
        self._wake_thread()
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.join(5.0)
            self._close_wakeup()

    # -- the thread --------------------------------------------------------------------------

    def _start(self) -> None:
        self._wakeup = WakeupSocket()
        self._thread = SupervisedThread(self._run, "taskmq-amqp")
        self._thread.start()

    def _wake_thread(self) -> None:
        if (wakeup := self._wakeup) is not None:
            wakeup.wake()

    def _run(self) -> None:
        pause = FIRST_PAUSE
        while not self._stop.is_set():
            try:
                self._connect()
                pause = FIRST_PAUSE
                self._serve()
            except Exception as error:
                self._failed(translate(error, self._broker.where))
            self._disconnect()
            if not self._stop.wait(pause * (0.5 + random_fraction() / 2)):
                pause = min(LONGEST_PAUSE, 2 * pause)

    def _connect(self) -> None:
        link = self._link = self._broker.open(heartbeat=self._broker.options.heartbeat)
        self._number += 1
        self._tags = Tags()
        self._declared = Declared(self._topology, link)
        if self._schema_error is None and self._number > 1:
            logger.info("connected to the broker %s again", self._broker.where)

    def _serve(self) -> None:
        link = self._link
        assert link is not None  # noqa: S101  # just connected
        heartbeat = self._broker.options.heartbeat
        beat_at = time.monotonic() + heartbeat / 3
        while not self._stop.is_set():
            self._drain_wakeup()
            self._acknowledge(link)
            self._cancel_idle(link)
            self._consume(link)
            link.drain_all(
                self._wakeup.fileno() if self._wakeup else -1, self._idle_time(heartbeat)
            )
            if heartbeat and time.monotonic() >= beat_at:
                link.heartbeat()
                beat_at = time.monotonic() + heartbeat / 3
        self._acknowledge(link)
        self._requeue(link, self.buffer.clear())

    def _failed(self, error: TransportError) -> None:
        self._schema_error = error if isinstance(error, SchemaMismatch) else None
        if self.is_up or self._starting:
            logger.warning("%s; jobs come from the state store meanwhile", error)

    def _disconnect(self) -> None:
        """Drop the connection and its arrivals, which the broker redelivers."""
        link, self._link = self._link, None
        with self.buffer.changed:
            self.is_up = self._starting = self._quiet = self._has_received = False
            self._consumed.clear()
            self._acks.clear()
            self.buffer.clear()
            self.buffer.changed.notify_all()
        if link is not None:
            link.close()

    # -- one round ---------------------------------------------------------------------------

    def _consume(self, link: Link) -> None:
        with self.buffer.changed:
            wanted = {queue: demand.credit for queue, demand in self._demand.items()}
        has_changed = False
        for queue, credit in wanted.items():
            consumed = self._consumed.get(queue, 0)
            if credit <= consumed <= 4 * credit:
                continue
            if consumed:
                link.channel.basic_cancel(queue)
            self._declared.queue(queue)
            link.channel.basic_qos(0, credit, False)
            link.channel.basic_consume(
                self._topology.queue(queue),
                no_ack=False,
                consumer_tag=queue,
                callback=lambda message, queue=queue: self._receive(link, queue, message),
            )
            with self.buffer.changed:
                self._consumed[queue] = credit
            has_changed = True
        if has_changed or not self.is_up:
            with self.buffer.changed:
                self.is_up = True
                self._schema_error = None
                self.buffer.changed.notify_all()

    def _receive(self, link: Link, queue: str, message: Any) -> None:
        tag = message.delivery_tag
        notice = load(message.body)
        if notice is None or notice.queue != queue:
            logger.warning("queue %s holds a message that taskmq did not send; rejected", queue)
            link.channel.basic_reject(tag, requeue=False)
            return
        if self._broker.is_amqp:
            self._tags.received(tag)
        self.is_up = True  # the first message can arrive before `_consume` has returned
        self.buffer.put(Arrival(notice, tag, self._number))
        self._quiet, self._has_received = False, True
        with self.buffer.changed:
            demand = self._demand.get(queue)
            if demand is not None and demand.cancel_at is None:
                demand.cancel_at = time.monotonic() + UNCLAIMED
        self._on_arrival(queue)

    def _acknowledge(self, link: Link) -> None:
        tags = []
        while self._acks:
            arrival = self._acks.popleft()
            if arrival.link == self._number:
                tags.append(arrival.tag)
        if not tags:
            return
        if self._broker.is_amqp:
            for tag, multiple in self._tags.acknowledge(tags):
                link.channel.basic_ack(tag, multiple)
        else:
            for tag in tags:
                link.channel.basic_ack(tag)

    def _cancel_idle(self, link: Link) -> None:
        now = time.monotonic()
        with self.buffer.changed:
            over = [
                queue
                for queue, demand in self._demand.items()
                if demand.cancel_at is not None and demand.cancel_at <= now
            ]
            for queue in over:
                del self._demand[queue]
        for queue in over:
            if self._consumed.get(queue):
                link.channel.basic_cancel(queue)
                with self.buffer.changed:
                    self._consumed.pop(queue)
            self._requeue(link, self.buffer.clear(queue))

    def _requeue(self, link: Link, arrivals: Sequence[Arrival]) -> None:
        for arrival in arrivals:
            if arrival.link == self._number:
                link.channel.basic_reject(arrival.tag, requeue=True)
                if self._broker.is_amqp:
                    self._tags.rejected(arrival.tag)

    def _idle_time(self, heartbeat: float) -> float:
        longest = heartbeat / 3 if heartbeat else SILENCE_CHECK
        with self.buffer.changed:
            instants = [
                demand.cancel_at for demand in self._demand.values() if demand.cancel_at is not None
            ]
        return max(0.0, min([longest, *(at - time.monotonic() for at in instants)]))

    # -- the wakeup ----------------------------------------------------------------------------

    def _drain_wakeup(self) -> None:
        if (wakeup := self._wakeup) is not None:
            wakeup.drain()

    def _close_wakeup(self) -> None:
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None:
            wakeup.close()
