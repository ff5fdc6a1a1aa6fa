"""Publisher confirms for kombu's connections to RabbitMQ.

Unlike py-amqp's option ``confirm_publish``, these notice a half-open connection and an alarm, and
let the messages of a group share one wait.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum, auto
from functools import lru_cache
from threading import get_ident
from typing import Any, NamedTuple

from amqp import spec
from amqp.exceptions import MessageNacked
from amqp.serialization import dumps
from kombu.exceptions import OperationalError

from taskmq.base.drivers.amqp_frames import METHOD
from taskmq_celery.execution.shutdown_deadline import ShutdownDeadline, should_requeue

from .amqp_publishers import Watch
from .amqp_routes import Declarations, RemembersRoutes, Route

__all__ = ["Batch", "ConfirmTimeout", "Publisher", "confirm_publishes"]

logger = logging.getLogger("celery.worker.consumer.consumer")

TIMEOUT = 15.0
"""Seconds for which an application waits for a confirm, unless it has set ``confirm_publish``."""
MAX_UNCONFIRMED, MAX_UNCONFIRMED_BYTES = 2000, 8 << 20
"""A batch keeps its messages until they are confirmed, and waits early at either limit."""
SHUTDOWN_CHECK_INTERVAL = 0.5
PLAIN_OPTIONS = frozenset({"mandatory"})
BLOCKED = (
    "RabbitMQ blocks publishers during a memory or disk alarm. This call waits until the alarm "
    "ends, so that its message is not lost. Give RabbitMQ more memory or disk."
)
UNCONFIRMED = "no confirm within {:g} s: RabbitMQ {}. The message may still arrive"
REFUSED = "RabbitMQ has refused the message: its queue is full or missing, or has no leader"


class ConfirmTimeout(OperationalError):
    """The message may still arrive, so it is not sent again."""


class Publisher(Enum):
    """Who publishes. That decides what happens if RabbitMQ is blocked or silent."""

    APPLICATION = auto()
    """Gets an error after `TIMEOUT`."""
    WORKER = auto()
    """Waits until an alarm ends. A message that RabbitMQ has not read is lost if either side
    exits, so the task that sent it must stay unacknowledged."""
    DRAINING_WORKER = auto()
    """Takes that risk to keep consuming, because the app has set ``confirm_publish=False``."""


def confirm_publishes(template: Any, publisher: Publisher) -> None:
    """Confirm what is published on each connection that ``template``, or a clone of it, opens from
    now on. With the option ``confirm_publish``, a wait has no limit, as in Celery."""
    template.transport_options = {**template.transport_options, "on_open": _OnOpen(publisher)}


@dataclass(frozen=True)
class _OnOpen:
    """A value, because kombu pickles transport options, and compares their ``repr``."""

    publisher: Publisher

    def __call__(self, connection: Any) -> None:
        connection.watch, connection.routes = Watch(connection), {}
        if self.publisher is not Publisher.APPLICATION:  # An application may also consume on it.
            connection.drain_events = connection.watch
        connection.publisher = None if connection.confirm_publish else self.publisher
        connection.confirm_publish, connection.Channel = True, _ConfirmedChannel


class _ConfirmedChannel(RemembersRoutes):
    def open(self) -> Any:
        """py-amqp also calls it after a channel error. Sequence numbers then start again."""
        self.confirms = _Confirms()
        return super().open()

    def basic_publish_confirm(
        self, message: Any, exchange: str = "", routing_key: str = "", *args: Any, **options: Any
    ) -> None:
        """Raises ``MessageNacked`` if a queue refuses the message, and `OperationalError` if
        RabbitMQ does not answer in time."""
        route, batch = (exchange, routing_key), _batch.get()
        declarations = self.connection.routes.get(route, ()) if self.connection else ()
        publish = _Publish(message, route, args, options, () if args else declarations)
        if batch is not None and batch.takes(self):
            batch.publish(self, publish)
        else:
            self.confirms.refused.clear()  # of earlier calls
            self.confirms.returned.clear()
            self.wait_for([self.send(publish)], publish.timeout)

    def send(self, publish: _Publish) -> int:
        """Publish without waiting for the confirm. Returns the message's sequence number."""
        if self.connection is not None and not self.confirms.is_selected:
            self.confirms.is_selected = True
            self.events["basic_ack"] = {self.confirms.on_ack}
            self.events["basic_nack"] = {self.confirms.on_nack}
            self.events["basic_return"].add(self._on_return)
            self.confirm_select(nowait=True)
        options = {key: value for key, value in publish.options.items() if key != "confirm_timeout"}
        if publish.declarations:
            options["mandatory"] = True
        is_plain = not publish.args and options.keys() <= PLAIN_OPTIONS
        if is_plain and self.confirms.pending and self.connection is not None:
            # Within a batch: py-amqp would poll for replies before each message.
            method = _publish_arguments(publish.route, bool(options.get("mandatory")))
            self.connection.frame_writer(
                METHOD, self.channel_id, spec.Basic.Publish, method, publish.message
            )
        else:
            super().basic_publish(publish.message, *publish.route, *publish.args, **options)
        return self.confirms.add(publish)

    def _on_return(self, error: Exception, exchange: str, routing_key: str, message: Any) -> None:
        is_expected = self.confirms.on_return((exchange, routing_key))
        if not is_expected and len(self.events["basic_return"]) == 1:
            raise error  # as py-amqp does without a handler

    def wait_for(self, numbers: list[int], timeout: float | None) -> None:
        """Wait until RabbitMQ has taken these messages. If their queue has been deleted, declare it
        and send them once more."""
        confirms = self.confirms
        if not self._await_answers(numbers, timeout):
            return
        if returned := {n: confirms.returned.pop(n) for n in numbers if n in confirms.returned}:
            declarations = (x for each in returned.values() for x in each.declarations)
            for declare in dict.fromkeys(declarations):
                declare(self)
            repeats = {number: self.send(each) for number, each in returned.items()}
            if not self._await_answers(list(repeats.values()), timeout):
                return
            confirms.refused -= {old for old, new in repeats.items() if new not in confirms.refused}
        if not confirms.refused.isdisjoint(numbers):
            raise MessageNacked(REFUSED)

    def _await_answers(self, numbers: list[int], timeout: float | None) -> bool:
        """Returns false if a worker stops waiting because of an alarm."""
        confirms, watch, publisher = self.confirms, self.connection.watch, self.connection.publisher
        deadline = time.monotonic() + TIMEOUT if publisher is Publisher.APPLICATION else math.inf
        for number in numbers:
            while publish := confirms.pending.get(number):
                if watch.is_blocked and publisher is Publisher.DRAINING_WORKER:
                    return False
                if watch.is_blocked and publisher is not None and not publish.task_id:
                    break  # an operator's command may be what ends the alarm
                if timeout is not None:
                    watch(timeout)
                elif watch.is_blocked and publisher is not Publisher.APPLICATION:
                    _wait_during_alarm(watch, confirms, number)
                elif not watch.wait_until(deadline):
                    cause = "has a memory or disk alarm" if watch.is_blocked else "does not answer"
                    watch.disconnect()
                    raise ConfirmTimeout(UNCONFIRMED.format(TIMEOUT, cause))
        return True


@lru_cache(maxsize=1024)
def _publish_arguments(route: Route, is_mandatory: bool) -> bytes:
    encoded: bytes = dumps("Bssbb", (0, *route, is_mandatory, False))
    return encoded


def _wait_during_alarm(watch: Watch, confirms: _Confirms, number: int) -> None:
    """Raises `ShutdownDeadline` if a stopping worker can return the task to its queue instead."""
    logger.warning(BLOCKED)
    while watch.is_blocked and number in confirms.pending:
        if should_requeue():
            watch.disconnect()
            raise ShutdownDeadline("the worker is stopping, and RabbitMQ has an alarm")
        watch.wait_until(time.monotonic() + SHUTDOWN_CHECK_INTERVAL)


class _Confirms:
    """The sequence numbers of a channel's messages. Confirms can come in any order."""

    def __init__(self) -> None:
        self.is_selected, self.count = False, 0
        self.pending: dict[int, _Publish] = {}
        self.refused: set[int] = set()
        self.returned: dict[int, _Publish] = {}
        """Those of `refused` whose queue was missing."""

    def add(self, publish: _Publish) -> int:
        self.count += 1
        self.pending[self.count] = publish
        return self.count

    def on_ack(self, last: int, multiple: bool) -> None:
        for number in self._named(last, multiple):
            self.pending.pop(number, None)

    def on_return(self, route: Route) -> bool:
        """A return has no sequence number, and comes before its confirm. So it counts for all
        pending messages with that route. Returns whether their queue can be declared again."""
        for number in reversed(self.pending):
            publish = self.pending[number]
            if publish.route == route and publish.declarations:
                if number in self.returned:  # and so are the earlier ones
                    return True
                self.returned[number] = publish
                self.refused.add(number)
        return any(each.route == route for each in self.returned.values())

    def on_nack(self, last: int, multiple: bool) -> None:
        self.refused |= self._named(last, multiple)
        self.on_ack(last, multiple)

    def _named(self, last: int, multiple: bool) -> set[int]:
        return {each for each in self.pending if each <= last} if multiple else {last}


class _Publish(NamedTuple):
    """The arguments of ``basic_publish``, and what restores its queue."""

    message: Any
    route: Route
    args: tuple[Any, ...]
    options: Mapping[str, Any]
    declarations: Declarations

    @property
    def task_id(self) -> str | None:
        """Control commands and events have none."""
        task_id: str | None = self.message.properties.get("correlation_id")
        return task_id

    @property
    def timeout(self) -> float | None:
        seconds: float | None = self.options.get("confirm_timeout") or self.options.get("timeout")
        return seconds


class _Sent(NamedTuple):
    publish: _Publish
    confirms: _Confirms
    number: int


_batch: ContextVar[Batch | None] = ContextVar("amqp_batch", default=None)


class Batch:
    """Messages that one producer publishes in a row, and whose confirms it awaits together. After
    a lost connection or a refusal, those without a confirm are published again, in order."""

    def __init__(self, producer: Any) -> None:
        self._producer, self._thread = producer, get_ident()
        self._sent: list[_Sent] = []
        self._bytes = 0

    @contextmanager
    def collecting(self, retry_policy: Mapping[str, Any]) -> Iterator[None]:
        """Wait at the end of the block. Raises what a confirmed publish does."""
        token = _batch.set(self)
        try:
            yield
        finally:
            _batch.reset(token)
        if self._sent:
            self._producer.connection.ensure(self._producer, self._finish, **retry_policy)()

    def _finish(self) -> None:
        self._wait(self._producer.channel)

    def takes(self, channel: _ConfirmedChannel) -> bool:
        """Whether a message on this channel is the producer's."""
        owner = channel.connection and channel.connection.client
        return get_ident() == self._thread and owner is self._producer.connection

    def publish(self, channel: _ConfirmedChannel, publish: _Publish) -> None:
        if len(self._sent) >= MAX_UNCONFIRMED or self._bytes >= MAX_UNCONFIRMED_BYTES:
            self._wait(channel)
        elif self._sent and self._sent[-1].confirms is not channel.confirms:
            self._resend(channel)
        number = channel.send(publish)
        self._sent.append(_Sent(publish, channel.confirms, number))
        self._bytes += len(publish.message.body)

    def unconfirmed_ids(self) -> list[str | None]:
        """After an error: the task ids of the messages that RabbitMQ may lack."""
        lacking = filter(_is_lacking, self._sent)
        return [each.publish.task_id for each in lacking]

    def _resend(self, channel: _ConfirmedChannel) -> None:
        self._sent = list(filter(_is_lacking, self._sent))
        for index, each in enumerate(self._sent):
            if each.confirms is not channel.confirms or each.number in each.confirms.refused:
                number = channel.send(each.publish)
                self._sent[index] = _Sent(each.publish, channel.confirms, number)

    def _wait(self, channel: _ConfirmedChannel) -> None:
        self._resend(channel)
        if self._sent:
            channel.wait_for([each.number for each in self._sent], self._sent[-1].publish.timeout)
        self._sent, self._bytes = [], 0


def _is_lacking(sent: _Sent) -> bool:
    return sent.number in sent.confirms.pending or sent.number in sent.confirms.refused
