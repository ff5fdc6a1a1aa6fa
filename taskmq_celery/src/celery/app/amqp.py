"""Declare queues, and build task messages from the options of a call.

Queues are kombu `Queue` objects, as in ``task_queues``.
"""

from __future__ import annotations

import datetime
import os
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from kombu import pools
from kombu.entity import Exchange, Queue
from kombu.messaging import Consumer, Producer

from celery._bridge.execution.retry_events import has_sent_event
from celery._bridge.publishing.message_builder import arguments_of
from celery._bridge.publishing.pooled_producer import PooledProducer
from celery._bridge.publishing.publish import publish
from celery._bridge.publishing.republishing import (
    _callback_publish_retry as _callback_publish_retry,
)
from celery._bridge.publishing.republishing import retry_publish
from celery._bridge.publishing.sending import send_task_message
from celery.utils.nodenames import anon_nodename
from celery.utils.saferepr import saferepr
from celery.utils.time import maybe_iso8601
from taskmq.base.first_use import cached_property
from taskmq.base.introspection.signatures import signature_of
from taskmq_celery.wire.kombu_connection import Connection

from . import routes

if TYPE_CHECKING:
    from .base import Celery

__all__ = (
    "AMQP",
    "Queues",
    "task_message",
)

INT_MIN = -2147483648

QUEUE_FORMAT = ".> {0.name:<16} exchange={0.exchange.name}({0.exchange.type}) key={0.routing_key}"


class task_message(NamedTuple):  # noqa: N801  # Celery's name
    """A task message. In protocol 2, ``body`` is ``(args, kwargs, embed)``."""

    headers: dict[str, Any]
    properties: dict[str, Any]
    body: Any
    sent_event: Any


class Queues(dict[str, Any]):
    """An app's queues, by name. Looking up an unknown one creates it, if ``create_missing`` is
    on."""

    def __init__(
        self,
        queues: Any = None,
        default_exchange: Any = None,
        create_missing: bool = True,
        create_missing_queue_type: str | None = None,
        create_missing_queue_exchange_type: str | None = None,
        autoexchange: Callable[[str], Any] | None = None,
        max_priority: int | None = None,
        default_routing_key: str | None = None,
    ) -> None:
        super().__init__()
        # Defaults for queues that are declared without these options.
        self.max_priority = max_priority
        self.default_exchange, self.default_routing_key = default_exchange, default_routing_key
        # Options for queues that are created on demand.
        self.create_missing = create_missing
        self.autoexchange = autoexchange or Exchange
        self.create_missing_queue_type = create_missing_queue_type
        self.create_missing_queue_exchange_type = create_missing_queue_exchange_type
        self._consume_from: dict[str, Any] | None = None
        self._deselected: set[str] = set()
        self.aliases: dict[str, Any] = {}
        if isinstance(queues, Mapping):
            queues = [_from_options(name, options) for name, options in queues.items()]
        for queue in queues or ():
            self.add(queue)
        self._known: frozenset[str] = frozenset(self)

    def __missing__(self, name: str) -> Any:
        if name in self.aliases:
            return self.aliases[name]
        if not self.create_missing:
            raise KeyError(name)
        return self.add(self.new_missing(name))

    def __setitem__(self, name: str, queue: Any) -> None:
        if self.default_exchange is not None and not (queue.exchange and queue.exchange.name):
            queue.exchange = self.default_exchange
        elif queue.exchange is None:
            queue.exchange = Exchange(queue.name)
        if not queue.routing_key:
            queue.routing_key = self.default_routing_key or queue.name
        if self.max_priority is not None:
            arguments = dict(queue.queue_arguments or {})
            arguments.setdefault("x-max-priority", self.max_priority)
            queue.queue_arguments = arguments
        if queue.alias:
            self.aliases[queue.alias] = queue
        super().__setitem__(name, queue)

    def new_missing(self, name: str) -> Any:
        """Create the queue for an undeclared name.

        Raises ``ValueError`` for a queue type that RabbitMQ does not have.
        """
        kind = self.create_missing_queue_type
        if kind not in (None, "classic", "quorum"):
            raise ValueError(
                f"Invalid queue type {kind!r}. Valid types are 'classic' and 'quorum'."
            )
        exchange = self.autoexchange(name)
        if self.create_missing_queue_exchange_type:
            exchange.type = self.create_missing_queue_exchange_type
        arguments = {"x-queue-type": kind} if kind == "quorum" else None
        return Queue(name, exchange, name, queue_arguments=arguments)

    def add(self, queue: Any, **kwargs: Any) -> Any:
        """Declare a queue, given as kombu queue or as name with options."""
        if not isinstance(queue, Queue):
            queue = _from_options(queue, kwargs)
        self[queue.name] = queue
        return queue

    def add_compat(self, name: str, **options: Any) -> Any:
        """Declare a queue from the old dict format of ``task_queues``."""
        return self.add(_from_options(name, options))

    def select(self, include: Iterable[str] | str | None) -> None:
        """Consume only from these queues. Raises ``KeyError`` for one that may not be created."""
        names = [include] if isinstance(include, str) else list(include or ())
        if names:
            chosen = [self[name] for name in names]
            self._consume_from = {queue.name: queue for queue in chosen}
            self._deselected = set()

    def deselect(self, exclude: Iterable[str] | str | None) -> None:
        """Do not consume from these queues."""
        names = [exclude] if isinstance(exclude, str) else list(exclude or ())
        if not names:
            return
        resolved = {self.aliases[name].name if name in self.aliases else name for name in names}
        if self._consume_from is None:
            # Queues that are added later are only for routing, and are not consumed.
            self._deselected |= {name for name in self if name in resolved}
        else:
            for name in resolved:
                self._consume_from.pop(name, None)

    def select_add(self, queue: Any, **kwargs: Any) -> Any:
        """Declare a queue and consume from it too."""
        added = self.add(queue, **kwargs)
        if self._consume_from is not None:
            self._consume_from[added.name] = added
        self._known |= {added.name}
        self._deselected.discard(added.name)
        return added

    @property
    def consume_from(self) -> dict[str, Any]:
        """The queues that a worker in this process consumes."""
        if self._consume_from is not None:
            return self._consume_from
        if not self._deselected:
            return self
        return {
            name: queue
            for name, queue in self.items()
            if name in self._known and name not in self._deselected
        }

    def format(self, indent: int = 0, indent_first: bool = True) -> str:
        """One line per queue, as in the worker's banner."""
        lines = [QUEUE_FORMAT.format(queue) for _, queue in sorted(self.consume_from.items())]
        text = f"\n{' ' * indent}".join(lines)
        return f"{' ' * indent}{text}" if indent_first else text


def _from_options(name: str, options: Any) -> Any:
    if isinstance(options, Queue):
        return options
    options = dict(options or {})
    key = options.get("routing_key", options.get("binding_key"))
    return Queue.from_dict(name, **{**options, "routing_key": name if key is None else key})


class AMQP:
    """``app.amqp``."""

    header_options: ClassVar[frozenset[str]]
    """The options of a call that become headers of the message."""

    queues_cls = Queues
    argsrepr_maxsize = kwargsrepr_maxsize = 1024
    autoexchange: Any = None

    Connection = Connection
    BrokerConnection = Connection
    Consumer = Consumer
    Producer = Producer

    def __init__(self, app: Celery) -> None:
        self.app = app
        self._router: routes.Router | None = None
        self._producer_pool: tuple[int, Any] | None = None

    @cached_property
    def queues(self) -> Queues:
        """The queues of ``task_queues``, or the default one."""
        return self.Queues(self.app.conf.task_queues)

    def Queues(  # noqa: N802  # Celery's name
        self,
        queues: Any,
        create_missing: bool | None = None,
        create_missing_queue_type: str | None = None,
        create_missing_queue_exchange_type: str | None = None,
        autoexchange: Callable[[str], Any] | None = None,
        max_priority: int | None = None,
    ) -> Queues:
        """Build `Queues` with the settings as defaults. Without any queues, it has the default
        one."""
        conf, either = self.app.conf, self.app.either
        exchange = Exchange(conf.task_default_exchange, type=conf.task_default_exchange_type)
        key = conf.task_default_routing_key
        if not queues and conf.task_default_queue:
            quorum = {"x-queue-type": "quorum"}
            arguments = quorum if conf.task_default_queue_type == "quorum" else None
            queues = [Queue(conf.task_default_queue, exchange, key, queue_arguments=arguments)]
        return self.queues_cls(
            queues,
            exchange,
            either("task_create_missing_queues", create_missing),
            either("task_create_missing_queue_type", create_missing_queue_type),
            either("task_create_missing_queue_exchange_type", create_missing_queue_exchange_type),
            autoexchange or self.autoexchange,
            conf.task_queue_max_priority if max_priority is None else max_priority,
            key,
        )

    def Router(  # noqa: N802  # Celery's name
        self, queues: Any = None, create_missing: bool | None = None
    ) -> routes.Router:
        """A router for the routes of ``task_routes``."""
        return routes.Router(
            self.app.conf.task_routes,
            self.queues if queues is None else queues,
            self.app.either("task_create_missing_queues", create_missing),
            self.app,
        )

    @property
    def default_queue(self) -> Any:
        return self.queues[self.app.conf.task_default_queue]

    @property
    def default_exchange(self) -> Any:
        return self.queues.default_exchange

    @property
    def router(self) -> routes.Router:
        """The cached router for ``task_routes``."""
        if self._router is None:
            self._router = self.Router()
        return self._router

    @property
    def routes(self) -> list[Any]:
        return self.router.routes

    def flush_routes(self) -> None:
        """Read ``task_routes`` again."""
        self._router = None

    # -- kombu -------------------------------------------------------------------------------

    def TaskConsumer(  # noqa: N802  # Celery's name
        self, channel: Any, queues: Any = None, accept: Any = None, **kw: Any
    ) -> Any:
        """A consumer of messages from the app's queues, or from these."""
        wanted = self.app.conf.accept_content if accept is None else accept
        chosen = queues or list(self.queues.consume_from.values())
        consumer_cls: Any = self.Consumer
        return consumer_cls(channel, accept=wanted, queues=chosen, **kw)

    @property
    def producer_pool(self) -> Any:
        """Producers on the connections of ``app.pool``. A forked child has its own."""
        entry = self._producer_pool  # another thread may reset it
        if entry is None or entry[0] != os.getpid():
            connections = self.app.pool
            pool = pools.ProducerPool(connections, limit=connections.limit, Producer=PooledProducer)
            entry = self._producer_pool = os.getpid(), pool
        return entry[1]

    publisher_pool = producer_pool

    def connection_pool(self, limit: int | None) -> Any:
        """A pool of up to ``limit`` connections for publishing. It is private to this app, because
        kombu's shared pools are closed when any app with that broker is."""
        return self.app.connection_for_write().Pool(limit)

    def forget_producers(self) -> None:
        """Recreate `producer_pool` on its next use."""
        self._producer_pool = None

    @cached_property
    def _event_dispatcher(self) -> Any:
        """Builds ``task-sent`` events, which are published with the caller's producer."""
        return self.app.events.Dispatcher(enabled=False)

    # -- messages ----------------------------------------------------------------------------

    def as_task_v2(  # Celery's signature
        self,
        task_id: str,
        name: str,
        args: Any = None,
        kwargs: Any = None,
        countdown: float | None = None,
        eta: Any = None,
        group_id: str | None = None,
        group_index: int | None = None,
        expires: Any = None,
        retries: int = 0,
        chord: Any = None,
        callbacks: Any = None,
        errbacks: Any = None,
        reply_to: str | None = None,
        time_limit: float | None = None,
        soft_time_limit: float | None = None,
        create_sent_event: bool = False,
        root_id: str | None = None,
        parent_id: str | None = None,
        shadow: str | None = None,
        chain: Any = None,
        now: datetime.datetime | None = None,
        timezone: Any = None,  # ignored: times carry their own zone
        origin: str | None = None,
        ignore_result: bool | None = False,
        argsrepr: str | None = None,
        kwargsrepr: str | None = None,
        stamped_headers: Any = None,
        replaced_task_nesting: int = 0,
        **options: Any,
    ) -> task_message:
        """A protocol 2 message. Raises ``TypeError`` unless the arguments are a list and a dict."""
        args, kwargs = arguments_of(args, kwargs)
        if argsrepr is None:
            argsrepr = self._repr(args, self.argsrepr_maxsize)
        if kwargsrepr is None:
            kwargsrepr = self._repr(kwargs, self.kwargsrepr_maxsize)
        if expires is not None:
            now = now or self.app.now()
            expires = _iso(now, expires)
        eta = self._eta(countdown, eta, now)
        root_id = root_id or task_id
        headers = {
            "lang": "py",
            "task": name,
            "id": task_id,
            "shadow": shadow,
            "eta": eta,
            "expires": expires,
            "group": group_id,
            "group_index": group_index,
            "retries": retries,
            "timelimit": [time_limit, soft_time_limit],
            "root_id": root_id,
            "parent_id": parent_id,
            "argsrepr": argsrepr,
            "kwargsrepr": kwargsrepr,
            "origin": origin or anon_nodename(),
            "ignore_result": ignore_result,
            "replaced_task_nesting": replaced_task_nesting,
            "stamped_headers": stamped_headers,
            "stamps": {name: options[name] for name in stamped_headers or () if name in options},
        }
        embed = {"callbacks": callbacks, "errbacks": errbacks, "chain": chain, "chord": chord}
        properties = {"correlation_id": task_id, "reply_to": reply_to}
        sent_event = {
            "uuid": task_id,
            "root_id": root_id,
            "parent_id": parent_id,
            "name": name,
            "args": argsrepr,
            "kwargs": kwargsrepr,
            "retries": retries,
            "eta": eta,
            "expires": expires,
        }
        body = (args, kwargs, embed)
        is_wanted = create_sent_event and not has_sent_event(task_id)
        return task_message(headers, properties, body, sent_event if is_wanted else None)

    def as_task_v1(  # Celery's signature
        self,
        task_id: str,
        name: str,
        args: Any = None,
        kwargs: Any = None,
        countdown: float | None = None,
        eta: Any = None,
        group_id: str | None = None,
        group_index: int | None = None,
        expires: Any = None,
        retries: int = 0,
        chord: Any = None,
        callbacks: Any = None,
        errbacks: Any = None,
        reply_to: str | None = None,
        time_limit: float | None = None,
        soft_time_limit: float | None = None,
        create_sent_event: bool = False,
        root_id: str | None = None,
        parent_id: str | None = None,
        shadow: str | None = None,
        now: datetime.datetime | None = None,
        timezone: Any = None,
        **compat_kwargs: Any,
    ) -> task_message:
        """A protocol 1 message, which has everything in its body. Only for old workers."""
        args, kwargs = arguments_of(args, kwargs)
        now = now or self.app.now()
        body: Any = {
            "task": name,
            "id": task_id,
            "args": args,
            "kwargs": kwargs,
            "group": group_id,
            "group_index": group_index,
            "retries": retries,
            "eta": self._eta(countdown, eta, now),
            "expires": _iso(now, expires),
            "utc": True,
            "callbacks": callbacks,
            "errbacks": errbacks,
            "timelimit": (time_limit, soft_time_limit),
            "taskset": group_id,
            "chord": chord,
        }
        sent_event = {
            "uuid": task_id,
            "name": name,
            "args": self._repr(args, self.argsrepr_maxsize),
            "kwargs": self._repr(kwargs, self.kwargsrepr_maxsize),
            "retries": retries,
            "eta": body["eta"],
            "expires": body["expires"],
        }
        properties = {"correlation_id": task_id, "reply_to": reply_to or ""}
        is_wanted = create_sent_event and not has_sent_event(task_id)
        return task_message({}, properties, body, sent_event if is_wanted else None)

    def _eta(self, countdown: Any, eta: Any, now: datetime.datetime | None = None) -> str | None:
        """The field ``eta`` of a message. Raises ``ValueError`` for a countdown out of range."""
        if countdown is not None and countdown < INT_MIN:
            raise ValueError(f"countdown is out of range: {countdown!r}")
        when = countdown or eta
        return None if when is None else _iso(now or self.app.now(), when)

    def _repr(self, value: Any, max_length: int) -> str:
        return saferepr(value, max_length, self.app.conf.task_repr_maxlevels or sys.maxsize)

    @property
    def task_protocols(self) -> dict[int, Callable[..., task_message]]:
        """The message builders, by protocol version."""
        return {1: self.as_task_v1, 2: self.as_task_v2}

    @property
    def create_task_message(self) -> Callable[..., task_message]:
        """The message builder for ``task_protocol``."""
        return self.as_task_v1 if self.app.conf.task_protocol == 1 else self.as_task_v2

    @cached_property
    def utc(self) -> bool:
        """Whether times are sent in UTC. Follows ``enable_utc``, unless an application assigns
        it."""
        return bool(self.app.conf.enable_utc)

    def send_task_message(
        self, producer: Any, name: str, message: task_message, **options: Any
    ) -> Any:
        """Publish a task message with a kombu producer: see `celery._bridge.publishing.sending`."""
        return send_task_message(self, producer, name, message, **options)

    def _retry_publish(self, publish: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Publish a finished task's follow-up message, with retries."""
        return retry_publish(self, publish, *args, **kwargs)

    def instant(self, when: Any, now: float) -> float | None:
        """An ``eta`` or ``expires`` (seconds from now, datetime, ISO text) as epoch seconds."""
        moment = self.moment(when)
        if moment is None:
            return None
        if isinstance(moment, datetime.datetime):
            return moment.timestamp()
        return now + float(moment)

    def moment(self, when: Any) -> Any:
        """Normalize an ``eta`` or ``expires`` to seconds or an aware datetime. Naive means UTC."""
        if isinstance(when, str):
            when = maybe_iso8601(when)
        if isinstance(when, datetime.datetime) and when.tzinfo is None:
            return when.replace(tzinfo=datetime.timezone.utc)
        return when

    @property
    def makes_usual_messages(self) -> bool:
        """Whether `as_task_v2` is neither overridden nor patched."""
        return getattr(self.as_task_v2, "__func__", None) is AS_TASK_V2

    @property
    def sends_usual_messages(self) -> bool:
        """Whether this class is not subclassed, and `send_task_message` is not patched."""
        return type(self) is AMQP and getattr(self.send_task_message, "__func__", None) is SEND

    @property
    def has_router_function(self) -> bool:
        """Whether code, and not only a table, chooses the routes."""
        if type(self.router) is not routes.Router:
            return True
        return any(type(route) is not routes.MapRoute for route in self.router.routes)

    publish = publish


AS_TASK_V2, SEND = AMQP.as_task_v2, AMQP.send_task_message
AMQP.header_options = frozenset(signature_of(AMQP.as_task_v2).parameters)


def _iso(now: datetime.datetime, when: Any) -> str | None:
    """Format a time in ISO 8601. A number is seconds from ``now``, and text is kept."""
    if isinstance(when, str):
        return when
    if isinstance(when, (int, float)):
        # Add in UTC, so that a daylight-saving change does not shift the result.
        utc = now.astimezone(datetime.timezone.utc) + datetime.timedelta(seconds=when)
        when = utc.astimezone(now.tzinfo)
    return when.isoformat() if when is not None else None


def utf8dict(d: Mapping[Any, Any], encoding: str = "utf-8") -> dict[str, Any]:
    """A copy of a mapping with its bytes keys decoded."""
    return {key.decode(encoding) if isinstance(key, bytes) else key: d[key] for key in d}
