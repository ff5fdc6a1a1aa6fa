"""The transport of a Celery app whose broker is Redis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from taskmq.clock import SystemClock
from taskmq.errors import TransportError
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.transport import Exchange, Listener, Reservation, Settlement, Transport
from taskmq.transports.redis.inbound import InboundStore
from taskmq_celery.wire.forwarding import ForwardingTransport
from taskmq_celery.wire.messages import MessageReader
from taskmq_celery.wire.priorities import priority_step

from . import revocations
from .backlog import Backlog
from .intake import Intake
from .kombu_channel import KombuChannel
from .settings import list_layout, store_options

__all__ = ["RedisWire", "open_transport"]


def open_transport(app: Any) -> Transport:
    """Connects on first use. Raises `taskmq.ConfigError`."""
    return RedisWire(app, InboundStore(store_options(app), SystemClock(), list_layout(app)))


class RedisWire(ForwardingTransport):
    """Native jobs and Celery messages of the same queues, behind one transport."""

    def __init__(self, app: Any, store: InboundStore) -> None:
        super().__init__(store)
        self.store = store
        self._app = app
        reader = MessageReader(app)
        self._intake = Intake(app, store, reader)
        self.backlog = Backlog(app, store, reader)

    def pusher(self, queue: str, priority: Any) -> Callable[[bytes], bool]:
        """A function that pushes an encoded message to a queue, and says whether it could."""
        lists = self.store.lists
        key = lists.of(queue)[priority_step(lists.steps, priority)]

        def push(payload: bytes) -> bool:
            try:
                self.store.command("LPUSH", key, payload)
            except TransportError:
                return False
            return True

        return push

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        return self._intake.exchange(settlements, reservation)

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        if not queues:
            return self.store.listen(queues, jobs, kinds)
        channel = KombuChannel(self._app, self.store, queues)
        try:
            watcher = self.store.watch(queues, jobs, kinds)
        except BaseException:
            channel.close()
            raise
        watcher.on_close.append(channel.close)
        return watcher

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        return [each and self.backlog.readable(each) for each in self.store.get(job_ids)]

    def find(self, filter: JobFilter) -> list[JobRecord]:
        return self.backlog.find(filter)

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        return self.backlog.stats(queues)

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        return revocations.revoke(self.store, job_ids, terminate=terminate, by=by)
