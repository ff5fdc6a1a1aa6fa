"""Move Celery task messages between brokers, or between the queues of one broker.

>>> migrate_tasks(Connection("amqp://old"), Connection("redis://new"))
>>> move_by_taskmap({"proj.tasks.import": Queue("imports")})

`migrate_tasks` also carries the jobs of a Redis broker's store. The functions that move tasks
between queues see only messages.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from kombu.common import eventloop, maybe_declare
from kombu.entity import Queue
from kombu.utils.encoding import ensure_bytes

from celery._bridge.app.connections import REDIS_TRANSPORTS
from celery._bridge.control.migration import (
    JobMigration,
    Selection,
    job_migration,
    restore_placeholders,
)
from celery._state import app_or_default
from celery.utils.nodenames import worker_direct
from celery.utils.text import str_to_list
from taskmq_celery.wire.placeholder import PLACEHOLDER_TAG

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
    jobs = 0
    """How many of ``count`` were tasks and canvases in a Redis broker's job store."""
    left: Mapping[str, str] = {}
    """Why such tasks and canvases have stayed in the source, by id."""

    @property
    def strtotal(self) -> str:
        return str(self.total_apx) if self.total_apx else "?"

    def __repr__(self) -> str:
        return f"^{self.filtered}" if self.filtered else f"{self.count}/{self.strtotal}"


def task_fields(body: Any, message: Any) -> Mapping[str, Any]:
    """The part of a message that has ``task`` and ``id``: the headers in protocol 2, and the body
    in protocol 1."""
    headers = None if message is None else message.headers
    if isinstance(headers, Mapping) and "task" in headers:
        return headers
    return body if isinstance(body, Mapping) else {}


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
    if properties.get("expiration") is not None:  # received in milliseconds, given in seconds
        properties["expiration"] = float(properties["expiration"]) / 1000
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
        if not wanted or task_fields(body, message).get("task") in wanted:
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
    From Redis, the jobs of the engine's store are copied too. `State.left` has those that are not.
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

    selection = Selection(
        names or {name: name for name in app.amqp.queues.consume_from},
        str_to_list(kwargs.get("tasks")) or (),
        remove=bool(kwargs.get("ack_messages")),
    )
    # A job is no message, so a caller's own function cannot decide about it.
    job_producer = producer if migrate is migrate_task else None
    with job_migration(app, source, job_producer, selection) as jobs:
        return start_filter(
            app,
            source,
            partial(migrate, producer, queues=names),
            queues=names,
            on_declare_queue=declare,
            jobs=jobs,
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
    return bool(task_fields(body, message).get("id") == task_id)


def task_id_in(ids: Iterable[str], body: Any, message: Any) -> bool:
    """Whether the message has one of these task ids."""
    return task_fields(body, message).get("id", "") in ids


def _maybe_queue(app: Celery, q: Any) -> Any:
    return app.amqp.queues[q] if isinstance(q, str) else q


def _is_placeholder(message: Any) -> bool:
    return getattr(message, "delivery_tag", None) == PLACEHOLDER_TAG


def _unless_placeholder(callback: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """``callback`` for all but the entries that stand in a Redis list for stored jobs."""
    return lambda body, message: None if _is_placeholder(message) else callback(body, message)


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
        jobs: JobMigration | None = None,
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
        self.state, self._jobs = state or State(), jobs
        self._has_dropped_placeholders = False

    def start(self) -> State:
        """Consume until no message arrives for ``timeout`` seconds, or indefinitely with
        ``forever``."""
        consumer = self.create_consumer()
        try:
            self._migrate_jobs()
            with self.prepare_consumer(consumer):
                while self._consume_until_idle() and self.forever:
                    self._migrate_jobs()
        except StopFiltering:
            pass
        finally:
            if self._has_dropped_placeholders:
                consumer.channel.close()  # or its last read would take one of the new ones
                restore_placeholders(self.app, self.conn, [each.name for each in consumer.queues])
        return self.state

    def _consume_until_idle(self) -> bool:
        """Return whether it has ended because no message came."""
        try:
            for _ in eventloop(self.conn, timeout=self.timeout):
                if self.forever:
                    self._migrate_jobs()
        except TimeoutError:
            return True
        return False

    def _migrate_jobs(self) -> None:
        if self._jobs is None:
            return
        state = self.state
        count = self._jobs.run_if_due(self.limit - state.count if self.limit else None)
        state.count += count
        state.jobs += count
        state.left = self._jobs.left
        if self.limit and state.count >= self.limit:
            raise StopFiltering

    def update_state(self, body: Any, message: Any) -> None:
        self.state.count += 1
        if self.limit and self.state.count >= self.limit:
            raise StopFiltering

    def ack_message(self, body: Any, message: Any) -> None:
        message.ack()

    def _drop_placeholder(self, message: Any) -> None:
        """kombu would restore a placeholder to the wrong list, so `start` pushes new ones."""
        if _is_placeholder(message):
            self._has_dropped_placeholders = True
            message.ack()

    def _on_decode_error(self, message: Any, error: Exception) -> None:
        if not _is_placeholder(message):  # which is JSON, whatever ``accept`` says
            raise error
        self._drop_placeholder(message)

    def create_consumer(self) -> Any:
        is_redis = self.conn.transport_cls in REDIS_TRANSPORTS  # `start` may close its channel
        return self.app.amqp.TaskConsumer(
            self.conn.channel() if is_redis else self.conn,
            queues=self.consume_from or None,
            accept=self.accept,
        )

    def prepare_consumer(self, consumer: Any) -> Any:
        """Register the callbacks in order: filter, acknowledge, progress callback, count."""
        calls = [self.filter, *([self.ack_message] if self.ack_messages else [])]
        if self.callback is not None:
            calls.append(partial(self.callback, self.state))
        calls.append(self.update_state)
        for call in calls:
            consumer.register_callback(_unless_placeholder(filter_callback(call, self.tasks)))
        consumer.register_callback(lambda _, message: self._drop_placeholder(message))
        consumer.on_decode_error = self._on_decode_error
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
        return map.get(task_fields(body, message).get("task", ""))

    return move(destination_of, **kwargs)


def filter_status(state: State, body: Any, message: Any, **kwargs: Any) -> None:
    """A callback that prints the progress."""
    sys.stdout.write(PROGRESS.format(state=state, body=task_fields(body, message)))


move_direct = partial(move, transform=worker_direct)
move_direct_by_id = partial(move_task_by_id, transform=worker_direct)
move_direct_by_idmap = partial(move_by_idmap, transform=worker_direct)
move_direct_by_taskmap = partial(move_by_taskmap, transform=worker_direct)
