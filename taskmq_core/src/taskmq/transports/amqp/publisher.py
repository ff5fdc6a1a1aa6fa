"""Publish notices in batches, with publisher confirms and a timeout.

All threads of the process share one link, under a lock. It has no heartbeats, because nothing reads
from it between batches. Instead, it is probed before a batch if its last reply is over a second
old.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager
from typing import Any

from taskmq.base.deadlines import left
from taskmq.base.threads.group_commit import GroupCommit, own_copy
from taskmq.errors import TransportError, TransportUnavailable

from .broker import Broker, Link
from .errors import translate
from .notice import Notice, dump
from .publish_frames import Outgoing
from .topology import Declared, Topology, delay_step

__all__ = ["Publisher"]

logger = logging.getLogger("taskmq.amqp")

WINDOW = 2_000
"""The most messages sent before waiting for confirms."""
FRESH = 1.0
"""Seconds for which a reply shows that the broker is accepting messages."""
UNREAD = 256
"""The most confirms that `Publisher.offer` leaves unread."""
FAILURE_BACKOFF = 5.0
"""Seconds after a failure in which optional messages are not attempted."""

_Request = tuple[Notice, float | None]


class Publisher:
    """Sends notices of jobs that are in the state store."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._topology = Topology(broker)
        self._timeout = broker.options.publish_timeout
        self._link: Link | None = None
        self._groups: GroupCommit[_Request, bool] = GroupCommit(1, self._timeout)
        self.renew()

    def renew(self) -> None:
        """Reset all state: at construction, and in a forked child."""
        if self._link is not None:
            self._link.abandon()
        self._lock = threading.Lock()
        self._link = None
        self._declared: Declared | None = None
        self._answered_at = float("-inf")
        self._failed_at = float("-inf")
        self._blocked = False
        self._unconfirmed: set[int] = set()
        self._refused = 0
        self._returned: set[str] = set()
        self._sent = 0
        self._confirmed = 0

    def prepare(self, queues: Set[str]) -> None:
        """Make sure that the broker takes messages for these queues, now.

        Raises `TransportUnavailable` within ``publish_timeout``, and `SchemaMismatch` where a queue
        has other properties.
        """
        known, is_fresh = self._declared, time.monotonic() - self._answered_at <= FRESH
        if is_fresh and known is not None and known.has(queues):
            return  # without the lock, which another thread may hold for its confirm
        with self._use() as (link, declared, deadline):
            for queue in queues:
                declared.queue(queue)
            if time.monotonic() - self._answered_at > FRESH:
                self._probe(link, deadline)
                self._answered_at = time.monotonic()

    def publish(self, notices: Sequence[Notice], now: float | None) -> None:
        """Send notices and wait until the broker has them. Raises what `prepare` does.

        With ``now``, those that are due later wait at the broker. Concurrent calls share one wait.
        """
        with self._groups as is_alone:
            may_join = len(notices) == 1 and not is_alone
            if not (may_join and self._groups.join((notices[0], now), self._publish_group)):
                self._publish(notices, now)

    def _publish_group(self, requests: Sequence[_Request]) -> Sequence[bool | Exception]:
        try:
            self._publish([notice for notice, _ in requests], requests[-1][1])
        except TransportError as error:
            return [own_copy(error) for _ in requests]
        return [True] * len(requests)

    def _publish(self, notices: Sequence[Notice], now: float | None) -> None:
        with self._use() as (link, declared, deadline):
            self._send(link, declared, notices, now, deadline)
            self._confirm(link, deadline)
            self._answered_at = time.monotonic()
            if self._returned:  # a queue was deleted
                again = [each for each in notices if each.queue in self._returned]
                for queue in self._returned:
                    declared.forget(queue)
                self._returned.clear()
                self._send(link, declared, again, now, deadline)
                self._confirm(link, deadline)

    def offer(self, notices: Sequence[Notice], now: float | None) -> bool:
        """Send optional notices, usually without waiting for confirms.

        Returns false if they were not sent. It then makes no further attempt for a while.
        """
        if self.has_failed:
            return False
        try:
            with self._use() as (link, declared, deadline):
                if self._blocked:  # a new connection shows whether that is over
                    raise TransportUnavailable(f"the broker {self._broker.where} is blocked")
                self._send(link, declared, notices, now, deadline)
                if len(self._unconfirmed) > UNREAD:
                    self._confirm(link, deadline)
        except TransportError as error:
            logger.debug("%d notices not sent: %s", len(notices), error)
            return False
        return True

    @property
    def unconfirmed(self) -> int:
        """How many messages have been sent for which no answer has been read."""
        return len(self._unconfirmed)

    @property
    def has_failed(self) -> bool:
        """Whether it failed a moment ago."""
        return time.monotonic() - self._failed_at < FAILURE_BACKOFF

    def purge(self, queue: str) -> None:
        """Delete the messages of a queue, if the broker can be reached."""
        try:
            with self._use() as (link, declared, _):
                declared.queue(queue)
                link.channel.queue_purge(queue=self._topology.queue(queue))
        except TransportError as error:
            logger.debug("messages of %s not purged: %s", queue, error)

    def close(self) -> None:
        """End the connection."""
        with self._lock:
            self._disconnect(Link.close)

    # -- one use of the link -----------------------------------------------------------------

    @contextmanager
    def _use(self) -> Iterator[tuple[Link, Declared, float]]:
        seconds = left(self._timeout)
        deadline = time.monotonic() + seconds
        if not self._lock.acquire(timeout=seconds):
            raise TransportUnavailable(f"the broker {self._broker.where} did not answer in time")
        try:
            link = self._link or self._connect()
            assert self._declared is not None  # noqa: S101  # made with the link
            link.set_timeout(left(self._timeout))
            yield link, self._declared, deadline
        except Exception as error:
            self._failed_at = time.monotonic()
            self._disconnect(Link.drop)
            raise translate(error, self._broker.where) from error
        except BaseException:
            self._disconnect(Link.drop)  # interrupted in an unknown state
            raise
        finally:
            self._lock.release()

    def _connect(self) -> Link:
        self._blocked = False
        self._sent = self._confirmed = self._refused = 0
        link = self._broker.open(heartbeat=0, on_blocked=self._on_blocked)
        self._link, self._declared = link, Declared(self._topology, link)
        if self._broker.is_amqp:
            events: Any = link.channel.events
            events["basic_ack"].add(self._on_ack)
            events["basic_nack"].add(self._on_nack)
            events["basic_return"].add(self._on_return)
            link.channel.confirm_select()
        return link

    def _disconnect(self, end: Callable[[Link], None]) -> None:
        link, self._link, self._declared = self._link, None, None
        self._unconfirmed.clear()
        self._returned.clear()
        self._answered_at = float("-inf")
        if link is not None:
            end(link)

    def _send(
        self,
        link: Link,
        declared: Declared,
        notices: Sequence[Notice],
        now: float | None,
        deadline: float,
    ) -> None:
        steps = [
            None if now is None or notice.due is None else delay_step(notice.due - now)
            for notice in notices
        ]
        for queue in {notice.queue for notice in notices}:
            declared.queue(queue)
        for lifetime in {step for step in steps if step is not None}:
            declared.delay(lifetime)
        messages = list(map(self._message_of, notices, steps))
        for start in range(0, len(messages), WINDOW):
            if start:
                self._confirm(link, deadline)
            self._write(link, messages[start : start + WINDOW])

    def _message_of(self, notice: Notice, step: float | None) -> Outgoing:
        topology, priority = self._topology, self._broker.priority_of(notice.priority)
        exchange, delay = (
            (topology.exchange, None) if step is None else (topology.delay_exchange, f"{step:g}")
        )
        return Outgoing(dump(notice), notice.job, exchange, notice.queue, priority, delay)

    def _write(self, link: Link, messages: Sequence[Outgoing]) -> None:
        first, self._sent = self._sent + 1, self._sent + len(messages)
        if self._broker.is_amqp:
            self._unconfirmed.update(range(first, self._sent + 1))
        link.publish(messages)

    def _probe(self, link: Link, deadline: float) -> None:
        """Send an unroutable message, which the broker confirms if it is accepting messages."""
        if self._broker.is_amqp:
            self._write(link, [Outgoing(b"{}", "", self._topology.exchange, "\0probe")])
            self._confirm(link, deadline)

    def _confirm(self, link: Link, deadline: float) -> None:
        while self._unconfirmed or self._blocked:
            left = deadline - time.monotonic()
            try:
                link.drain(max(0.001, left))
            except TimeoutError:
                raise TransportUnavailable(self._unanswered()) from None
        if self._refused:
            refused, self._refused = self._refused, 0
            raise TransportUnavailable(
                f"the broker {self._broker.where} refused {refused} messages (a policy or its disk)"
            )

    def _unanswered(self) -> str:
        where, seconds = self._broker.where, f"{self._timeout:g} s (publish_timeout)"
        if self._blocked:
            return (
                f"the broker {where} takes no messages: its memory or disk alarm is on; waited "
                f"{seconds}. See `rabbitmqctl status`, and free memory or disk there"
            )
        return f"the broker {where} did not confirm messages within {seconds}"

    # -- broker callbacks --------------------------------------------------------------------

    def _on_ack(self, tag: int, multiple: bool) -> None:
        if multiple:
            self._unconfirmed.difference_update(range(self._confirmed + 1, tag + 1))
            self._confirmed = max(self._confirmed, tag)
        else:
            self._unconfirmed.discard(tag)

    def _on_nack(self, tag: int, multiple: bool) -> None:
        before = len(self._unconfirmed)
        self._on_ack(tag, multiple)
        self._refused += before - len(self._unconfirmed)

    def _on_return(self, error: Exception, exchange: str, routing_key: str, message: Any) -> None:
        if message.properties.get("message_id"):
            self._returned.add(routing_key)

    def _on_blocked(self, is_blocked: bool) -> None:
        self._blocked = is_blocked
