"""``rpc://``: the worker sends each state of a task to the caller's reply queue.

Where the engine has a record of the task, any process can read that as well. With an engine store
as the broker there are no replies, only records.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import compress
from typing import TYPE_CHECKING, Any

from kombu import entity, messaging

from celery import states
from celery._bridge.execution.context import is_from_message
from celery._bridge.publishing.reply_queues import is_shim_caller
from celery._bridge.results import records
from celery._state import get_current_task, task_join_will_block
from celery.result.polling import FIRST_PAUSE, SHORT_TIMEOUT, engine_wakeups, pauses
from celery.utils.log import get_logger
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.wire.mode import names_store
from taskmq_celery.wire.transient_queues import refuses_transient_queues

from .native import NativeBackend
from .replies import Inbox, inbox_for
from .reply_sender import close_reply_sender, reply_sender

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("BacklogLimitExceeded", "RPCBackend")

logger = get_logger(__name__)

Meta = dict[str, Any]

BASIC_FIELDS = ("status", "result", "traceback", "children")
"""A reply of Celery 5.6 has only these and the task's id, even with ``result_extended``."""

E_NO_CHORD_SUPPORT = (
    'The "rpc" result backend does not support chords! A group that is followed by a task is a '
    "chord too. Set result_backend to Redis or a database."
)


class BacklogLimitExceeded(Exception):
    """Celery raises this for a long reply queue. It is never raised here: the whole queue is
    read."""


class RPCBackend(NativeBackend):
    """Sends and receives results as messages, in Celery's format."""

    persistent = False
    BacklogLimitExceeded = BacklogLimitExceeded
    Exchange: Any = entity.Exchange
    Producer = messaging.Producer
    _last_binding: tuple[tuple[Any, ...], Any] | None = None

    class Queue(entity.Queue):
        """Declared at each call: the broker deletes a reply queue that is not in use."""

        can_cache_declaration = False

        def queue_declare(
            self, nowait: bool = False, passive: bool = False, channel: Any = None
        ) -> Any:
            if refuses_transient_queues(channel or self.channel):
                self.durable = True
            return super().queue_declare(nowait, passive, channel)  # type: ignore[no-untyped-call]  # kombu

    def __init__(
        self,
        app: Celery,
        connection: Any = None,
        exchange: str | None = None,
        exchange_type: str | None = None,
        persistent: bool | None = None,
        serializer: str | None = None,
        auto_delete: bool = True,
        **kwargs: Any,
    ) -> None:
        super().__init__(app, serializer=serializer, **kwargs)
        self._oid: str | None = None if self.thread_safe else app.thread_oid
        self._inboxes: dict[str, Inbox] = {}
        self.auto_delete = auto_delete
        self.persistent = self.prepare_persistent(persistent)
        self.delivery_mode = 2 if self.persistent else 1
        name = exchange or app.conf.result_exchange
        kind = exchange_type or app.conf.result_exchange_type
        self.exchange = self._create_exchange(name, kind, self.delivery_mode)

    def as_uri(self, include_password: bool = True) -> str:
        return "rpc://"

    def ensure_chords_allowed(self) -> None:
        if not names_store(self.app.conf):
            raise NotImplementedError(E_NO_CHORD_SUPPORT)

    # -- the reply queue ---------------------------------------------------------------------

    def _create_exchange(self, name: Any, type: str = "direct", delivery_mode: int = 2) -> Any:
        """The default exchange. As in Celery, ``result_exchange`` is ignored unless a subclass uses
        it."""
        return self.Exchange(None)

    @property
    def oid(self) -> str:
        """The name of the reply queue. Threads that share a backend each have their own."""
        return self._oid or str(self.app.thread_oid)

    @oid.setter
    def oid(self, name: str) -> None:
        self._oid = name

    @property
    def binding(self) -> Any:
        """The reply queue."""
        inputs, last = (self.oid, self.exchange, self.expires), self._last_binding
        if last is None or last[0] != inputs:
            is_durable = not follows_5_6(self.app.conf, Choice.REPLY_QUEUES)
            lifetime = {"durable": is_durable, "auto_delete": True, "expires": self.expires}
            queue_cls: Any = self.Queue
            queue = queue_cls(self.oid, self.exchange, self.oid, **lifetime)
            last = self._last_binding = inputs, queue
        return last[1]

    @property
    def replies_by_message(self) -> bool:
        """Whether every call needs the reply queue declared, and named in its signature."""
        return self._mode.sends_canvas_messages

    def on_task_call(self, producer: Any, task_id: str) -> None:
        if self._mode.has_kombu_consumer and not task_join_will_block():
            # Unlimited retries, as in Celery, so that a connected caller survives a broker restart.
            producer.maybe_declare(self.binding, retry=self.app.conf.task_publish_retry)

    @property
    def _inbox(self) -> Inbox:
        return self._inboxes.get(self.oid) or self._inboxes.setdefault(self.oid, inbox_for(self))

    def close(self) -> None:
        for inbox in list(self._inboxes.values()):
            inbox.close()
        close_reply_sender(self.app)

    # -- in the worker -----------------------------------------------------------------------

    def needs_outcome(self, request: Any) -> bool:
        if super().needs_outcome(request):
            return True
        if not self._wants_reply(request):
            return False
        return not is_shim_caller(request.reply_to) or self.replies_by_message

    def _wants_reply(self, request: Any) -> bool:
        return bool(getattr(request, "reply_to", None)) and self._mode.has_celery_queues

    def destination_for(self, task_id: str, request: Any) -> tuple[str, str]:
        """The routing key and correlation id of a reply. Raises ``RuntimeError`` outside a task."""
        request = request or getattr(get_current_task(), "request", None)
        if request is None:
            raise RuntimeError(f"rpc:// needs the request of task {task_id!r} to send its result")
        return request.reply_to, request.correlation_id or task_id

    def on_reply_declare(self, task_id: str) -> Any:
        """Entities to declare before a reply is sent; for subclasses."""

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        request = request or getattr(get_current_task(), "request", None)
        if self._mode.has_store or (request is not None and not is_from_message(request)):
            super()._store_result(task_id, result, state, traceback, request)
        if self._wants_reply(request):
            meta = self._get_result_meta(result, state, traceback, request)
            if follows_5_6(self.app.conf, Choice.REPLY_QUEUES):
                meta = {name: meta[name] for name in BASIC_FIELDS}
            self._send_reply({**meta, "task_id": task_id}, request)
        return result

    def _send_reply(self, meta: Meta, request: Any) -> None:
        queue, correlation_id = self.destination_for(meta["task_id"], request)
        options = {
            "routing_key": queue,
            "exchange": self.exchange,
            "declare": self.on_reply_declare(meta["task_id"]),
            "correlation_id": correlation_id,
            "delivery_mode": self.delivery_mode,
            "serializer": self.serializer,
        }

        def publish(producer: Any, **extra: Any) -> None:
            producer.publish(meta, **options, **extra)

        is_plain = self.app._confirms_publishes and not (self.persistent or options["declare"])
        sender = reply_sender(self.app) if is_plain else None
        for unsent in [publish] if sender is None else sender.send(publish):
            # A reply has no caller to fail, so broker_pool_acquire_timeout does not apply.
            with self.app.producer_pool.acquire(block=True) as producer:
                unsent(producer, retry_policy=self.retry_policy, retry=True)

    # -- in the caller -----------------------------------------------------------------------

    def get_task_meta(self, task_id: str, backlog_limit: int = 1000) -> Meta:
        """The latest state of a task. ``backlog_limit`` has no effect."""
        return super().get_task_meta(task_id)

    poll = get_task_meta

    def reload_group_result(self, task_id: str) -> Any:
        """Read a saved group again."""
        return super().reload_group_result(task_id)

    def _get_task_meta_for(self, task_id: str) -> Meta:
        meta: Meta = {"task_id": task_id, "status": states.PENDING, "result": None}
        if self._mode.has_store or records.is_known(self.app, task_id):
            meta = super()._get_task_meta_for(task_id)
        if not self._mode.sends_task_messages:
            return meta
        self._inbox.fetch()
        reply = self._inbox.latest(task_id)
        if reply is None or (self._is_ready(meta) and not self._is_ready(reply)):
            return meta
        return {**meta, **self.meta_from_decoded(dict(reply))}

    def _is_ready(self, meta: Meta) -> bool:
        return meta["status"] in self.READY_STATES

    def _finished(self, task_ids: Iterable[str]) -> dict[str, Meta]:
        ids = list(task_ids)
        latest = map(self._inbox.latest, ids if self._mode.sends_task_messages else ())
        replies = {each["task_id"]: each for each in latest if each and self._is_ready(each)}
        if self._mode.has_store:
            found = super()._finished(ids)
        else:
            unanswered = [each for each in ids if each not in replies]
            found = records.ended_among(self.app, unanswered) if unanswered else {}
        for task_id, reply in replies.items():
            found[task_id] = {**found.get(task_id, {}), **self.meta_from_decoded(dict(reply))}
        return found

    def read_finished(self, task_ids: list[str], *, in_engine: bool) -> dict[str, Meta]:
        if self._mode.sends_task_messages:
            self._inbox.fetch()
        return self._finished(task_ids)

    def _watch(
        self,
        task_ids: Iterable[str],
        timeout: float | None,
        interval: float,
        on_interval: Callable[[], Any] | None,
        on_message: Callable[..., Any] | None = None,
    ) -> Iterator[tuple[str, Meta]]:
        if not self._mode.sends_task_messages:
            yield from super()._watch(task_ids, timeout, interval, on_interval, on_message)
            return
        left = set(task_ids)
        arrived: deque[Meta] = deque()
        expects_replies = self.replies_by_message or on_message is not None
        # Waiting also yields the replies that are queued, and saves a fetch's round trip.
        min_wait = FIRST_PAUSE if timeout is None or timeout >= SHORT_TIMEOUT else 0.0
        with self._inbox.listening(arrived.append), engine_wakeups(self.app, left) as sleep:
            for pause in pauses(timeout, interval, on_interval):
                if expects_replies:
                    self._receive(arrived, self._awaited(left), pause or min_wait, on_message)
                else:
                    sleep(pause)
                    self._receive(arrived, set(left), 0, on_message)
                finished = self._finished(left)
                if finished and on_message is not None:  # progress that preceded the record
                    self._receive(arrived, set(), 0, on_message)
                for task_id, meta in finished.items():
                    left.remove(task_id)
                    if on_message is not None:
                        on_message(meta)
                    yield task_id, meta
                if not left:
                    return

    def _awaited(self, task_ids: set[str]) -> set[str]:
        """The tasks to wait for: all of them, or none if a final reply is ready to be returned."""
        replies = map(self._inbox.latest, task_ids)
        return set() if any(each and self._is_ready(each) for each in replies) else set(task_ids)

    def _receive(
        self,
        arrived: deque[Meta],
        awaited: set[str],
        seconds: float,
        on_progress: Callable[..., Any] | None,
    ) -> None:
        """Receive until time is up, an awaited task fails or all have finished."""
        deadline = time.monotonic() + seconds
        if not seconds:
            self._inbox.fetch()
        while True:
            while arrived:
                reply = arrived.popleft()
                if not self._is_ready(reply):
                    if on_progress is not None:
                        on_progress(self.meta_from_decoded(dict(reply)))
                elif reply["task_id"] in awaited:
                    awaited.remove(reply["task_id"])
                    if reply["status"] != states.SUCCESS:
                        awaited.clear()
            remaining = deadline - time.monotonic()
            if remaining <= 0 or not awaited:
                return
            self._inbox.wait(remaining)

    @property
    def _keeps_progress(self) -> bool:
        return not self._mode.sends_task_messages  # otherwise updates are sent as replies

    def save_group(self, group_id: str, result: Any) -> Any:
        if not (names_store(self.app.conf) or self._mode.can_hold_store):
            raise NotImplementedError(
                "save_group is not supported by this backend: rpc:// has no storage on this broker"
            )
        return super().save_group(group_id, result)

    def _forget_many(self, task_ids: list[str]) -> None:
        if self._mode.sends_task_messages:
            self._inbox.fetch()
        for task_id in task_ids:
            self._cache.pop(task_id, None)
            if self._mode.sends_task_messages:
                self._inbox.forget(task_id)
        if not self._mode.has_store:
            task_ids = list(compress(task_ids, records.records_of(self.app, task_ids)))
        if task_ids:
            super()._forget_many(task_ids)
