"""Base for brokers that hide a received message until it is deleted or its lock expires."""

from __future__ import annotations

import threading
import time
from abc import abstractmethod
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, ClassVar

from taskmq.base.clock import real_monotonic
from taskmq.base.threads.supervision import SupervisedThread
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import Fetched

from .base import SUSPECT, Demand, NotPermitted, logger
from .generic import ChannelDriver

__all__ = ["PollingDriver", "Receipt", "by_queue"]

LOCK_MARGIN = 600
"""Seconds before ``max_lock`` at which a message counts as expiring."""
BROWSE_BATCH = 10


@dataclass(slots=True)
class Receipt:
    """The handle of a received message."""

    message_id: Hashable
    raw: Any
    """The client library's own message."""
    lock_timeout: float
    redeliveries: int = 0
    received_at: float = field(default_factory=real_monotonic)


def by_queue(messages: Iterable[Fetched]) -> dict[str, list[Any]]:
    """The client library's messages for each queue."""
    groups = defaultdict(list)
    for fetched in messages:
        groups[fetched.queue].append(fetched.handle.raw)
    return groups


class PollingDriver(ChannelDriver):
    """Each queue has a thread for its long poll, and the locks of held messages are renewed.

    Crashes are counted by the broker's delivery count, which a copy of the message resets.
    """

    counts_prefetch = True
    outlives_connection = True
    max_lock: ClassVar[float] = float("inf")
    """Seconds after its receipt at which a message's lock cannot be renewed any more."""

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self._pollers: dict[str, threading.Thread] = {}
        self._changed = threading.Condition()
        self._arrived: list[Fetched] = []
        self._room = self._open_polls = 0
        self._error: Exception | None = None
        self.held: dict[Hashable, Fetched] = learned.setdefault("held", {})
        """By queue and message id."""

    @abstractmethod
    def receive(self, queue: str, limit: int) -> list[Fetched]:
        """One long poll, concurrent with all other calls. Give its results to `received`."""

    @abstractmethod
    def hide(self, messages: Sequence[Fetched], seconds: int) -> None:
        """Make the locks expire ``seconds`` from now. Raises `NotPermitted`."""

    def has_delivery_limit(self, fetched: Fetched) -> bool:
        """Whether the user has configured the broker to limit this message's deliveries."""
        return False

    def is_ordered(self, queue: str) -> bool:
        """Whether the broker withholds a group's messages while one of them is locked."""
        return False

    def received(self, queue: str, payload: bytes, receipt: Receipt, **info: Any) -> Fetched:
        fetched = self.decode(queue, payload, receipt)
        message = fetched.message
        info = {**message.delivery_info, **info}
        if receipt.redeliveries or fetched.notes.get("crashes"):
            info["redelivered"] = True
        properties = {**message.properties, "delivery_info": info}
        fetched.message = message._replace(delivery_info=info, properties=properties)
        return fetched

    # -- consuming

    def on_subscribe(self, name: str) -> None:
        self.learned["has_subscribed"] = True
        poller = SupervisedThread(self._poll, "taskmq-poll", [name])
        self._pollers[name] = poller
        poller.start()

    def _poll(self, name: str) -> None:
        def is_cancelled() -> bool:
            return name not in self.queues or self._pollers[name] is not threading.current_thread()

        try:
            while True:
                with self._changed:
                    self._changed.wait_for(lambda: self._room > 0 or is_cancelled())
                    if is_cancelled():
                        return
                    room = self._room
                    self._open_polls += 1
                received = self.receive(name, room)
                with self._changed:
                    self._arrived += received
                    self._room -= len(received)
                    self._open_polls -= 1
                if received:
                    self.wake()
                else:
                    with self._changed:
                        self._changed.wait_for(is_cancelled, self.polling_interval)
        except Exception as error:
            self._error = error
            self.wake()

    def fetch(self, demand: Demand) -> list[Fetched]:
        if self._error is not None:
            raise self._error
        with self._changed:
            arrived, self._arrived = self._arrived, []
            self._room = self.room(demand, len(arrived))
            self._changed.notify_all()
        return list(filter(self.admit, arrived))

    def is_fetching(self) -> bool:
        with self._changed:
            return bool(self._room > 0 or self._open_polls or self._arrived)

    def room(self, demand: Demand, arrived: int) -> int:
        return demand.free - arrived

    def admit(self, fetched: Fetched) -> bool:
        """Whether the worker gets a message that has arrived."""
        held = self.held.setdefault(_key(fetched), fetched)
        if held is not fetched:  # its lock expired while it was here
            held.handle, held.renewed_at = fetched.handle, fetched.renewed_at
            return False
        # Celery workers receive a long ETA task many times, so reset an untrusted count to a known
        # one.
        is_unverified = "crashes" not in fetched.notes and self.crashes(fetched) >= SUSPECT
        return not (is_unverified and self.postpone(fetched, SUSPECT))

    def can_hold(self, fetched: Fetched) -> bool:
        return not self.is_ordered(fetched.queue)

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self.held.clear()
        self.held.update((_key(fetched), fetched) for fetched in held)
        now, expiring = time.monotonic(), []
        due: dict[int, list[Fetched]] = defaultdict(list)
        for fetched in held:
            timeout = fetched.handle.lock_timeout
            left = self.max_lock - (now - fetched.handle.received_at)
            if left < LOCK_MARGIN:
                expiring.append(fetched)
            elif now - fetched.renewed_at > timeout / 3:
                due[int(min(timeout, left))].append(fetched)
        for seconds, messages in due.items():
            if not self._try_hide(messages, seconds):
                expiring += messages
            for fetched in messages:
                fetched.renewed_at = now
        return expiring

    def _try_hide(self, messages: Sequence[Fetched], seconds: int) -> bool:
        try:
            self.hide(messages, seconds)
        except NotPermitted as error:
            self.warn_once("Cannot renew or return held messages: %s", error)
            return False
        return True

    def can_recover(self, error: Exception) -> bool:
        return "has_subscribed" in self.learned or super().can_recover(error)

    # -- settling

    def requeue(self, messages: Sequence[Fetched]) -> None:
        self.release([fetched for fetched in messages if not self._replace_uncounted(fetched)])

    def _replace_uncounted(self, fetched: Fetched) -> bool:
        """Replace a message with a copy, so that a requeue without a failure does not count towards
        either dead-letter limit."""
        is_limited = self.has_delivery_limit(fetched) and not self.is_ordered(fetched.queue)
        return (is_limited or self.crashes(fetched) >= 2) and self.postpone(fetched, 0)

    def retry(self, fetched: Fetched) -> None:
        if not (self.crashes(fetched) >= 2 and self.postpone(fetched, 0)):
            self.release([fetched], self.retry_delay)

    @property
    def retry_delay(self) -> int:
        return 0

    def release(self, messages: Sequence[Fetched], seconds: int = 0) -> None:
        for fetched in messages:
            self.abandon(fetched)
        self._try_hide(messages, seconds)

    def abandon(self, fetched: Fetched) -> None:
        """The message comes back when its lock expires."""
        self.held.pop(_key(fetched), None)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        if not self.postpone(fetched, 0):
            self.release([fetched])

    def postpone(self, fetched: Fetched, crashes: int) -> bool:
        # The delay outlasts a long poll. If this worker crashes, its open poll would still receive
        # the copy, which would count as one more crash.
        is_delayed = crashes and not self.is_ordered(fetched.queue)
        delay = {"DelaySeconds": self.retry_delay + 1} if is_delayed else {}
        return self.replace(fetched, crashes, **delay)

    def replace(self, fetched: Fetched, crashes: int, **properties: Any) -> bool:
        """Publish a copy with further properties and delete the original, if that is permitted."""
        copy = fetched.copy(crashes=crashes)
        try:
            self.put(fetched.queue, copy._replace(properties={**copy.properties, **properties}))
        except NotPermitted as error:
            self.warn_once("Tasks that keep killing their worker are not capped: %s", error)
            return False
        self.ack([fetched])
        return True

    def crashes(self, fetched: Fetched) -> int:
        count = int(fetched.handle.redeliveries)
        if self.has_delivery_limit(fetched):
            return min(count, 1)
        noted: int | None = fetched.notes.get("crashes")
        return min(count, SUSPECT) if noted is None else noted + count

    # -- administration

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        try:
            while received := self.read_own_queue(queue):
                is_repeat = all(_key(fetched) in self.held for fetched in received)
                self.held.update((_key(fetched), fetched) for fetched in received)
                if is_repeat:
                    break
            yield list(self.held.values())
        finally:
            self.release(list(self.held.values()))

    def read_own_queue(self, queue: str) -> list[Fetched]:
        self.declare(queue)
        return self.receive(queue, BROWSE_BATCH)

    def remove(self, fetched: Fetched) -> None:
        self.ack([fetched])
        self.abandon(fetched)

    def close(self) -> None:
        """Close after the open polls end, because a message that one of them receives would stay
        hidden."""
        with self._changed:
            self.queues.clear()
            self._changed.notify_all()
        for poller in self._pollers.values():
            poller.join(self.close_timeout)
        try:
            self.requeue([each for each in self._arrived if _key(each) not in self.held])
        except Exception as error:  # a client library or network error
            logger.warning("Messages return only when their lock expires: %r", error)
        self.disconnect()

    def disconnect(self) -> None:
        super().close()


def _key(fetched: Fetched) -> Hashable:
    return fetched.queue, fetched.handle.message_id
