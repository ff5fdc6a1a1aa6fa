"""The interface between the consumer and a broker."""

from __future__ import annotations

import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Any, ClassVar, NamedTuple

from taskmq.errors import TransportUnavailable
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage

__all__ = [
    "BEAT_QUEUE",
    "DEAD_QUEUE",
    "REVOKED_QUEUE",
    "REVOKED_TTL",
    "STARTS_QUEUE",
    "SUSPECT",
    "Demand",
    "Driver",
    "NotPermitted",
    "OnSent",
    "QueueUnavailable",
    "logger",
    "prepared",
]

logger = logging.getLogger("celery.worker.consumer.consumer")

SUSPECT = 3
"""Jobs with this many crashes run one at a time, so that only the culprit reaches the cap."""
PERSISTENT = 2  # AMQP's delivery mode
BEAT_QUEUE = "taskmq.beat"
DEAD_QUEUE = "taskmq.dead"
REVOKED_QUEUE = "taskmq.revoked"
REVOKED_TTL = 7 * 86_400
"""Seconds for which a revocation is kept."""
STARTS_QUEUE = "taskmq.starts"

OnSent = Callable[[Exception | None], None]


class NotPermitted(TransportUnavailable):
    """The broker is reachable, but refuses a command or a message."""


class QueueUnavailable(NotPermitted):
    """One of our own queues does not answer, as when its node is down."""


class Demand(NamedTuple):
    """How many unacknowledged messages a worker wants and has."""

    window: int
    """The prefetch limit, running tasks included."""
    active: int
    """Held messages that count towards it."""
    unacked: int
    """All held messages, scheduled ones included."""
    ready: int
    """Held messages that wait for a slot."""
    minimum: int = 0
    """The part of `window` that is not speculative prefetch."""
    acked: int = 0
    """Running tasks whose message is no longer held."""
    is_adaptive: bool = False
    """Whether the worker has chosen `window`, and not the application."""

    @property
    def free(self) -> int:
        """`room`, minus the running tasks that were acknowledged early."""
        return max(0, self.room - self.acked)

    @property
    def room(self) -> int:
        return max(0, self.window - self.active)


class Driver(ABC):
    """One connection to a broker. It is replaced after an error.

    The caller serializes all calls except `wait` and `wake`. ``learned`` outlives the connection,
    and holds the facts that earlier drivers discovered about the broker.
    """

    revocation_interval: ClassVar[float | None] = None
    """Seconds between reads of `REVOKED_QUEUE`; ``None`` if workers cannot all read one queue."""
    revocations_wait: ClassVar[float] = 10.0
    """Seconds after connecting for which tasks wait until that read has ended or failed."""
    is_pushed: ClassVar[bool] = False
    """The broker sends messages up to a limit, so a fetch is needed only when that changes."""
    counts_prefetch: ClassVar[bool] = False
    """Whether `crashes` also counts deliveries that never started."""
    settles_after_cancel: ClassVar[bool] = False
    """Whether it can hold messages of a queue that it no longer consumes. If so, the worker runs
    them, as Celery does."""
    outlives_connection: ClassVar[bool] = False
    """Whether another driver can settle what this one fetched."""
    close_timeout: ClassVar[float] = 22.0
    """Seconds that a stopping worker waits for the last commands; SQS ends a long poll in 20."""

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        self.app = app
        self.connection = connection
        self.learned = learned
        self.reply_timeout: float | None = None
        """Seconds after which any call to a silent broker has failed; ``None`` if unknown."""
        self._wakeup = threading.Event()

    # -- consuming

    @abstractmethod
    def subscribe(self, queues: Mapping[str, Any]) -> None:
        """Declare these kombu queues, and fetch from them only."""

    @abstractmethod
    def fetch(self, demand: Demand) -> list[Fetched]:
        """Messages that are available now."""

    def wait(self, timeout: float) -> None:
        """Block until `fetch` may have something, or until `wake`."""
        self._wakeup.wait(timeout)
        self._wakeup.clear()

    def wake(self) -> None:
        self._wakeup.set()

    def is_fetching(self) -> bool:
        """Whether messages may still arrive because of an earlier `fetch`."""
        return False

    def can_hold(self, fetched: Fetched) -> bool:
        """Whether a message can stay unacknowledged while its task runs, and block no other."""
        return True

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        """Renew the held messages, and return the ones that cannot be renewed.

        Those go to `republish`, or are acknowledged if their task is running and permits that.
        """
        return []

    def next_expiring(self) -> Fetched | None:
        """A waiting message to `republish` now, before the broker takes it back."""
        return None

    def resume(self, error: Exception) -> Callable[[Fetched], bool] | None:
        """Go on after an error that made the broker take back only some messages. Returns a test
        for those; ``None`` if the connection has to be replaced."""
        return None

    def store_signals(self) -> int | None:
        """A count that changes when a store on this broker gets a job; ``None`` if unknown."""
        return None

    def can_recover(self, error: Exception) -> bool:
        """Whether a new connection may help."""
        errors = (OSError, *self.connection.connection_errors)
        if self.app.conf.broker_channel_error_retry:
            errors += self.connection.channel_errors
        return isinstance(error, errors)

    # -- settling

    @abstractmethod
    def ack(self, messages: Sequence[Fetched]) -> None: ...

    def ack_before_start(self, messages: Sequence[Fetched]) -> None:
        """`ack` for at-most-once tasks: the broker has received it when this returns."""
        self.ack(messages)

    @abstractmethod
    def requeue(self, messages: Sequence[Fetched]) -> None: ...

    def can_requeue(self, fetched: Fetched) -> bool:
        """Whether `requeue` is harmless, so that it may be done just to balance the load."""
        return True

    def retry(self, fetched: Fetched) -> None:
        """Requeue a message at the request of its task."""
        self.requeue([fetched])

    @abstractmethod
    def reject(self, fetched: Fetched) -> None:
        """Discard a message, through its queue's own dead-letter policy if there is one."""

    def abandon(self, fetched: Fetched) -> None:
        """Dispose of a dead letter that `DEAD_QUEUE` refuses."""
        self.reject(fetched)

    def republish(self, fetched: Fetched, **notes: Any) -> None:
        """Replace a message with a copy at the end of its queue."""
        self.put(fetched.queue, fetched.copy(**notes))
        self.ack([fetched])

    def postpone(self, fetched: Fetched, crashes: int) -> bool:
        """Requeue a message with its `crashes` count set, if the broker allows it."""
        return False

    def load_crashes(self, fetched: Fetched) -> bool:
        """Whether `crashes` is ready to answer. If not, it is being looked up."""
        return True

    def crashes(self, fetched: Fetched) -> int:
        """How many workers were lost while they ran a redelivered message."""
        return int(fetched.notes.get("crashes", 1))

    def record_start(self, fetched: Fetched) -> None:  # noqa: B027  # optional
        """Increment `crashes` durably. Settling the message undoes that."""

    def save_starts(self) -> bool:
        """Whether the starts given to `record_start` are stored, so that their tasks may run."""
        return True

    def send(self, queue: str, message: BrokerMessage, then: OnSent) -> None:
        """`put` for a consumer, which may finish later. ``then`` gets the error, if any."""
        try:
            self.put(queue, message)
        except NotPermitted as error:
            then(error)
        else:
            then(None)

    # -- administration

    @abstractmethod
    def put(self, queue: str, message: BrokerMessage) -> None:
        """Publish durably to one queue. Raises `NotPermitted`."""

    @abstractmethod
    def browse(self, queue: str) -> AbstractContextManager[list[Fetched]]:
        """The messages of one of our own queues. They stay there, unless given to `remove`."""

    def remove(self, fetched: Fetched) -> None:
        self.ack([fetched])

    @abstractmethod
    def depth(self, queue: str) -> int:
        """The number of ready messages; 0 if the queue does not exist."""

    def oldest_ready_at(self, queue: str) -> float | None:
        """Since when the oldest message is ready, if that can be read without taking it."""
        return None

    @abstractmethod
    def purge(self, queue: str) -> int: ...

    def purge_as_celery(self, queue: str) -> int:
        """Like `purge`, but without the messages that Celery would not have in the queue."""
        return self.purge(queue)

    def reclaim(self) -> int:
        """Requeue the messages of dead workers, on brokers that leave this to clients. Returns how
        many live workers are known to hold messages."""
        return 0

    def risks(self) -> list[str]:
        """Warnings about the guarantees that do not hold on this broker. Workers log them at
        start."""
        return []

    def findings(self) -> list[str]:
        """`risks`, and the differences that only ``celery doctor`` lists."""
        return self.risks()

    def warn_once(self, text: str, *args: object) -> None:
        if text not in self.learned:
            self.learned[text] = True
            logger.warning(text, *args)

    def record_finished(self, messages: Sequence[Fetched]) -> None:  # noqa: B027  # optional
        """Tell this host's other workers, without the broker, not to redeliver these messages."""

    def leave(self) -> None:  # noqa: B027  # optional
        """The worker has settled or returned its messages, and will not reconnect."""

    def close(self) -> None:
        with suppress(Exception):  # the connection may be broken in any way
            self.connection.release()


def prepared(channel: Any, message: BrokerMessage) -> Any:
    """A persistent message in the form that ``channel.basic_publish`` takes."""
    properties = {**message.properties, "delivery_mode": PERSISTENT}
    return channel.prepare_message(
        message.body,
        priority=properties.pop("priority", None),
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        headers=dict(message.headers),
        properties=properties,
    )
