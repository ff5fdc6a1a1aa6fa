"""Move Celery task messages between brokers, or between the queues of one broker.

>>> migrate_tasks(Connection("amqp://old"), Connection("redis://new"))
>>> move_by_taskmap({"proj.tasks.import": Queue("imports")})

This module handles only messages in kombu's queues, not the jobs in an engine store.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from kombu.common import eventloop, maybe_declare
from kombu.entity import Queue
from kombu.utils.encoding import ensure_bytes

from celery.app import app_or_default
from celery.utils.nodenames import worker_direct
from celery.utils.text import str_to_list

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "State",
    "StopFiltering",
    "migrate_task",
    "migrate_tasks",
    "move",
    "move_by_idmap",
    "move_by_taskmap",
    "move_direct",
    "move_direct_by_id",
    "move_task_by_id",
    "republish",
    "start_filter",
    "task_id_eq",
    "task_id_in",
)

PROGRESS = "Moving task {state.filtered}/{state.strtotal}: {body[task]}[{body[id]}]\n"
DROPPED_PROPERTIES = (
    "application_headers",
    "content_type",
    "content_encoding",
    "headers",
    "delivery_info",
    "delivery_tag",
    "body_encoding",
    "cluster_id",
)
"""Properties that are passed to the producer separately, or that the broker sets."""


class StopFiltering(Exception):
    """Raised by a callback to stop the filtering."""


class State:
    """The progress of a migration."""

    count = 0
    filtered = 0
    total_apx = 0

    @property
    def strtotal(self) -> str:
        return str(self.total_apx) if self.total_apx else "?"

    def __repr__(self) -> str:
        return f"^{self.filtered}" if self.filtered else f"{self.count}/{self.strtotal}"


def republish(
    producer: Any,
    message: Any,
    exchange: Any = None,
    routing_key: str | None = None,
    remove_props: Iterable[str] | None = None,
) -> None:
    """Publish a message again, unchanged, to its original or another destination."""
    headers, properties = dict(message.headers or {}), dict(message.properties or {})
    for name in remove_props or DROPPED_PROPERTIES:
        properties.pop(name, None)
    info = message.delivery_info
    producer.publish(
        ensure_bytes(message.body),
        exchange=info["exchange"] if exchange is None else exchange,
        routing_key=info["routing_key"] if routing_key is None else routing_key,
        # The body was decompressed on receipt.
        compression=headers.pop("compression", None),
        headers=headers,
        content_type=message.content_type,
        content_encoding=message.content_encoding,
        **properties,
    )


def migrate_task(producer: Any, body_: Any, message: Any, queues: Any = None) -> None:
    """Publish a message on another broker; ``queues`` renames queues."""
    renamed, info = queues or {}, message.delivery_info
    republish(
        producer,
        message,
        exchange=renamed.get(info["exchange"]),
        routing_key=renamed.get(info["routing_key"]),
    )


def filter_callback(
    callback: Callable[[Any, Any], Any], tasks: Iterable[str]
) -> Callable[[Any, Any], Any]:
    """``callback`` for messages of these tasks only."""
    wanted = frozenset(tasks)

    def filtered(body: Any, message: Any) -> Any:
        if not wanted or body["task"] in wanted:
            return callback(body, message)
        return None

    return filtered


def migrate_tasks(
    source: Any,
    dest: Any,
    migrate: Callable[..., Any] = migrate_task,
    app: Celery | None = None,
    queues: Any = None,
    **kwargs: Any,
) -> State:
    """Copy the messages from the kombu connection ``source`` to ``dest``.

    ``queues`` is a list or comma-separated string of queue names; ``old:new`` renames a queue.
    """
    app = app_or_default(app)
    names = prepare_queues(queues)
    producer = app.amqp.Producer(dest, auto_declare=False)

    def declare(queue: Any) -> None:
        new = queue(producer.channel)
        new.name = names.get(queue.name, queue.name)
        if new.routing_key == queue.name:
            new.routing_key = names.get(queue.name, new.routing_key)
        if new.exchange.name == queue.name:
            new.exchange.name = names.get(queue.name, queue.name)
        new.declare()

    return start_filter(
        app,
        source,
        partial(migrate, producer, queues=names),
        queues=names,
        on_declare_queue=declare,
        **kwargs,
    )


def prepare_queues(queues: Any) -> dict[str, str]:
    """Parse ``queues`` into a mapping from old names to new ones."""
    if isinstance(queues, Mapping):
        return dict(queues)
    given = str_to_list(queues) if isinstance(queues, str) else list(queues or ())
    pairs = [name.partition(":")[::2] for name in given]
    return {old: new or old for old, new in pairs}


def move(
    predicate: Callable[[Any, Any], Any],
    connection: Any = None,
    exchange: Any = None,
    routing_key: str | None = None,
    source: Any = None,
    app: Celery | None = None,
    callback: Callable[..., Any] | None = None,
    limit: int | None = None,
    transform: Callable[[Any], Any] | None = None,
    **kwargs: Any,
) -> State:
    """Move the messages for which ``predicate(body, message)`` is true to another queue.

    The destination is the predicate's result (a kombu queue, a name, or an exchange and routing key
    pair) after ``transform``, or else the given exchange and routing key. ``source`` lists the
    queues to search, by default all of the app's. At most ``limit`` messages are moved.
    """
    app = app_or_default(app)
    sources = [_maybe_queue(app, queue) for queue in source or []] or None
    with app.connection_or_acquire(connection, pool=False) as opened:
        producer, state = app.amqp.Producer(opened), State()

        def move_if_matched(body: Any, message: Any) -> None:
            found = predicate(body, message)
            if not found:
                return
            if transform is not None:
                found = transform(found)
            if isinstance(found, Queue):
                maybe_declare(found, opened.default_channel)
                destination = found.exchange.name, found.routing_key or found.name
            else:
                destination = expand_dest(found, exchange, routing_key)
            republish(producer, message, exchange=destination[0], routing_key=destination[1])
            message.ack()
            state.filtered += 1
            if callback is not None:
                callback(state, body, message)
            if limit and state.filtered >= limit:
                raise StopFiltering

        start_filter(app, opened, move_if_matched, consume_from=sources, **kwargs)
        return state


def expand_dest(ret: Any, exchange: Any, routing_key: Any) -> tuple[Any, Any]:
    """The exchange and routing key from the pair ``ret``, or else the given defaults."""
    try:
        found_exchange, found_key = ret
    except (TypeError, ValueError):
        return exchange, routing_key
    return found_exchange, found_key


def task_id_eq(task_id: str, body: Any, message: Any) -> bool:
    """Whether the message has this task id."""
    return bool(body["id"] == task_id)


def task_id_in(ids: Iterable[str], body: Any, message: Any) -> bool:
    """Whether the message has one of these task ids."""
    return body["id"] in ids


def _maybe_queue(app: Celery, q: Any) -> Any:
    return app.amqp.queues[q] if isinstance(q, str) else q


class Filterer:
    """Runs a filter over the messages in some queues; see `start_filter`."""

    def __init__(
        self,
        app: Celery,
        conn: Any,
        filter: Callable[[Any, Any], Any],
        limit: int | None = None,
        timeout: float = 1.0,
        ack_messages: bool = False,
        tasks: Any = None,
        queues: Any = None,
        callback: Callable[..., Any] | None = None,
        forever: bool = False,
        on_declare_queue: Callable[[Any], Any] | None = None,
        consume_from: Any = None,
        state: State | None = None,
        accept: Any = None,
        **kwargs: Any,
    ) -> None:
        self.app, self.conn, self.accept = app, conn, accept
        self.queues = prepare_queues(queues)
        sources = consume_from or list(self.queues)
        self.consume_from = [_maybe_queue(app, each) for each in sources]
        self.on_declare_queue = on_declare_queue
        self.tasks = set(str_to_list(tasks) or [])
        self.filter, self.ack_messages, self.callback = filter, ack_messages, callback
        self.timeout, self.forever, self.limit = timeout, forever, limit
        self.state = state or State()

    def start(self) -> State:
        """Consume until no message arrives for ``timeout`` seconds, or indefinitely with
        ``forever``."""
        with self.prepare_consumer(self.create_consumer()):
            try:
                for _ in eventloop(self.conn, timeout=self.timeout, ignore_timeouts=self.forever):
                    pass
            except (TimeoutError, StopFiltering):
                pass
        return self.state

    def update_state(self, body: Any, message: Any) -> None:
        self.state.count += 1
        if self.limit and self.state.count >= self.limit:
            raise StopFiltering

    def ack_message(self, body: Any, message: Any) -> None:
        message.ack()

    def create_consumer(self) -> Any:
        return self.app.amqp.TaskConsumer(
            self.conn, queues=self.consume_from or None, accept=self.accept
        )

    def prepare_consumer(self, consumer: Any) -> Any:
        """Register the callbacks in order: filter, acknowledge, progress callback, count."""
        calls = [self.filter, *([self.ack_message] if self.ack_messages else [])]
        if self.callback is not None:
            calls.append(partial(self.callback, self.state))
        calls.append(self.update_state)
        for call in calls:
            consumer.register_callback(filter_callback(call, self.tasks))
        self.declare_queues(consumer)
        return consumer

    def declare_queues(self, consumer: Any) -> None:
        """Count the waiting messages, and declare the destination's queues."""
        for queue in consumer.queues:
            if self.queues and queue.name not in self.queues:
                continue
            if self.on_declare_queue is not None:
                self.on_declare_queue(queue)
            try:
                _, waiting, _ = queue(consumer.channel).queue_declare(passive=True)
                self.state.total_apx += waiting or 0
            except self.conn.channel_errors:  # the queue does not exist yet
                pass


def start_filter(
    app: Celery,
    conn: Any,
    filter: Callable[[Any, Any], Any],
    limit: int | None = None,
    timeout: float = 1.0,
    ack_messages: bool = False,
    tasks: Any = None,
    queues: Any = None,
    callback: Callable[..., Any] | None = None,
    forever: bool = False,
    on_declare_queue: Callable[[Any], Any] | None = None,
    consume_from: Any = None,
    state: State | None = None,
    accept: Any = None,
    **kwargs: Any,
) -> State:
    """Call ``filter(body, message)`` for each message in the queues. Unacknowledged messages are
    requeued when the connection closes.

    ``tasks`` restricts it to these task names.
    """
    return Filterer(
        app,
        conn,
        filter,
        limit=limit,
        timeout=timeout,
        ack_messages=ack_messages,
        tasks=tasks,
        queues=queues,
        callback=callback,
        forever=forever,
        on_declare_queue=on_declare_queue,
        consume_from=consume_from,
        state=state,
        accept=accept,
        **kwargs,
    ).start()


def move_task_by_id(task_id: str, dest: Any, **kwargs: Any) -> State:
    """Move the message of one task to another queue."""
    return move_by_idmap({task_id: dest}, **kwargs)


def move_by_idmap(map: Mapping[str, Any], **kwargs: Any) -> State:
    """Move messages to queues by the ids of their tasks."""

    def destination_of(body: Any, message: Any) -> Any:
        return map.get(message.properties["correlation_id"])

    # Stop once all of them have been found.
    return move(destination_of, limit=len(map), **kwargs)


def move_by_taskmap(map: Mapping[str, Any], **kwargs: Any) -> State:
    """Move messages to queues by the names of their tasks."""

    def destination_of(body: Any, message: Any) -> Any:
        return map.get(body["task"])

    return move(destination_of, **kwargs)


def filter_status(state: State, body: Any, message: Any, **kwargs: Any) -> None:
    """A callback that prints the progress."""
    sys.stdout.write(PROGRESS.format(state=state, body=body))


move_direct = partial(move, transform=worker_direct)
move_direct_by_id = partial(move_task_by_id, transform=worker_direct)
move_direct_by_idmap = partial(move_by_idmap, transform=worker_direct)
move_direct_by_taskmap = partial(move_by_taskmap, transform=worker_direct)
