"""kombu's SQLAlchemy transport, with leases in its own table.

A claimed row is invisible, as it is after Celery fetched it. A negative ``version`` marks it as
ours and identifies the claim, and ``timestamp`` is the end of the lease.
"""

from __future__ import annotations

import datetime
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property
from typing import Any

from sqlalchemy import func, select
from sqlalchemy.exc import DBAPIError

from taskmq import Config
from taskmq.transport.lease_grace import grace_period
from taskmq.transport.local_lease_grace import SilentHolders
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import Fetched
from taskmq_celery.wire.messages import BrokerMessage
from taskmq_celery.wire.polling import lease_settings

from .claiming import ClaimingDriver

__all__ = ["SqlDriver"]

MAX_CLAIM_VERSION = 32_000  # the column is a SMALLINT
RECOVERY_BATCH = 500


class SqlDriver(ClaimingDriver):
    """A message's handle is the id and the version of its row."""

    outlives_connection = True

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        self._silent: dict[str, SilentHolders[int]] = {}
        self._has_reconnected = "has_consumed" in learned

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        self.learned["has_consumed"] = True
        super().subscribe(queues)

    @cached_property
    def _table(self) -> Any:
        return self.channel.message_cls.__table__

    @cached_property
    def _lease(self) -> float:
        return lease_settings(self.app.conf).get("lease", Config().lease)

    def _transaction(self) -> Any:
        self.channel.session.close()  # kombu leaves a transaction open after a read
        return self.channel.session.bind.begin()

    def _in_queue(self, queue: str) -> Any:
        queues = self.channel.queue_cls.__table__
        return self._table.c.queue_id.in_(select(queues.c.id).where(queues.c.name == queue))

    def _ready(self, queue: str) -> Any:
        return self._in_queue(queue) & self._table.c.visible

    def _row(self, handle: tuple[int, int]) -> Any:
        return (self._table.c.id == handle[0]) & (self._table.c.version == handle[1])

    def _select(self, condition: Any, limit: int | None = None) -> list[Any]:
        query = self._table.select().where(condition).order_by(self._table.c.id).limit(limit)
        with self._transaction() as database:
            return list(database.execute(query))

    def _take(self, queue: str, condition: Any, limit: int) -> list[Fetched]:
        version, found = -1 - secrets.randbelow(MAX_CLAIM_VERSION), list[Fetched]()
        claim = self._table.update().values(visible=False, version=version)
        while not found and (rows := self._select(condition, limit)):
            with self._transaction() as database:
                for row in rows:
                    unchanged = claim.where(self._row((row.id, row.version)) & condition)
                    if database.execute(unchanged.values(timestamp=_after(self._lease))).rowcount:
                        found.append(self.decode(queue, row.payload.encode(), (row.id, version)))
        return found

    def _apply(self, statement: Any, messages: Sequence[Fetched]) -> None:
        with self._transaction() as database:
            for fetched in messages:
                database.execute(statement.where(self._row(fetched.handle)))

    def claim(self, queue: str, limit: int) -> list[Fetched]:
        return self._take(queue, self._ready(queue), limit)

    def rewrite(self, fetched: Fetched, payload: str) -> None:
        update = self._table.update().values(payload=payload, timestamp=_after(self._lease))
        self._apply(update, [fetched])

    def release(self, fetched: Fetched) -> None:
        self._apply(self._table.update().values(visible=True, version=1, timestamp=None), [fetched])

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        now = time.monotonic()
        if due := [fetched for fetched in held if fetched.renewed_at < now - self._lease / 3]:
            self._apply(self._table.update().values(timestamp=_after(self._lease)), due)
            for fetched in due:
                fetched.renewed_at = now
        return super().keep_alive(held)

    def recover(self) -> None:
        for queue in self.queues:
            if dead := self._dead_claims(queue):
                expired = self._ending_by(queue, _after(0)) & self._table.c.id.in_(dead)
                self.requeue(self._take(queue, expired, RECOVERY_BATCH))

    def _ending_by(self, queue: str, moment: datetime.datetime) -> Any:
        columns = self._table.c
        return self._in_queue(queue) & (columns.version < 0) & (columns.timestamp < moment)

    def _dead_claims(self, queue: str) -> list[int]:
        """The ids of the rows whose holders have had their grace period."""
        columns, lease = self._table.c, self._lease
        ending = self._ending_by(queue, _after(grace_period(lease)))
        with self._transaction() as database:
            rows = list(database.execute(select(columns.id, columns.timestamp).where(ending)))
        fresh = _after(lease)
        silences = {row.id: ((fresh - row.timestamp).total_seconds(), lease) for row in rows}
        if queue not in self._silent:
            self._silent[queue] = SilentHolders()
            if self._has_reconnected:
                self._silent[queue].record_outage()
        return sorted(self._silent[queue].dead(silences))[:RECOVERY_BATCH]

    def ack(self, messages: Sequence[Fetched]) -> None:
        self._apply(self._table.delete(), messages)

    def put(self, queue: str, message: BrokerMessage) -> None:
        super().put(queue, message)
        self.channel.session.close()

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        rows = self._select(self._ready(queue))
        yield [self.decode(queue, row.payload.encode(), (row.id, row.version)) for row in rows]

    def depth(self, queue: str) -> int:
        query = select(func.count()).select_from(self._table).where(self._ready(queue))
        with self._transaction() as database:
            return int(database.scalar(query))

    def purge(self, queue: str) -> int:
        with self._transaction() as database:
            return int(database.execute(self._table.delete().where(self._ready(queue))).rowcount)

    def can_recover(self, error: Exception) -> bool:
        return isinstance(error, DBAPIError) or super().can_recover(error)


def _after(seconds: float) -> datetime.datetime:
    """A UTC time ``seconds`` from now. It is naive, because the column has no time zone."""
    moment = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=seconds)
    return moment.replace(tzinfo=None)
