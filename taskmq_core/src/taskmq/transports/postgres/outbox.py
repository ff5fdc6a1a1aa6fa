"""The outbox table in the application's PostgreSQL database.

It is in the store's schema and uses the store's connections, named leases and notifications.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from taskmq.errors import SchemaMismatch
from taskmq.jobs.ids import new_id
from taskmq.transport.outbox_table import (
    POSTGRES_TIME,
    WAITING,
    CommitListener,
    NewRow,
    OutboxTable,
)
from taskmq.transports._sql_constants import CONSTANTS

from . import control
from .caller import CallersConnection
from .database import Database
from .listener import Hub
from .options import parse
from .schema import migrate_schema
from .wire import array, texts

__all__ = ["PostgresOutbox", "open_outbox"]

RELAY_LEASE = 2.0
"""Seconds until another worker takes over from a killed relay. A relay that outlasts its lease is
harmless: every relay sends in order, and the store ignores ids that it has."""
EXISTS = """
SELECT 1 FROM pg_tables WHERE schemaname = 'taskmq' AND tablename = 'outbox'
"""
CREATE = f"""
DO $$ BEGIN
PERFORM pg_advisory_xact_lock(hashtext('taskmq'), {CONSTANTS["SCHEMA_LOCK"]});
IF NOT EXISTS ({EXISTS}) THEN
    CREATE TABLE taskmq.outbox (
        place bigserial PRIMARY KEY,
        channel text NOT NULL,
        batch bigint NOT NULL,
        id text COLLATE "C" NOT NULL,
        workflow text COLLATE "C",
        envelope bytea NOT NULL,
        extras bytea,
        created_at double precision NOT NULL,
        refused text,
        stored_as text
    ) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
    CREATE INDEX ON taskmq.outbox (channel, batch) WHERE {WAITING};
    CREATE INDEX ON taskmq.outbox (id);
END IF;
END $$
"""
WITH_IDS = "SELECT id FROM taskmq.outbox WHERE channel = %s::text AND id = ANY (%s::text[])"
TWO_PHASE = "current_setting('max_prepared_transactions') <> '0'"
INSERT = f"""
WITH batch AS MATERIALIZED (SELECT nextval('taskmq.outbox_place_seq') AS number),
added AS (
    INSERT INTO taskmq.outbox (channel, batch, created_at, id, workflow, envelope, extras)
    SELECT %s::text, batch.number, %s::float8, job.id, job.workflow, job.envelope, job.extras
    FROM batch, unnest(%s::text[], %s::text[], %s::bytea[], %s::bytea[])
        WITH ORDINALITY AS job (id, workflow, envelope, extras, position)
    ORDER BY job.position
)
SELECT number, CASE WHEN NOT ({TWO_PHASE}) AND pg_try_advisory_xact_lock(
    hashtext('taskmq'), {CONSTANTS["FIRST_OUTBOX_LOCK"]}
        + mod((20 * date_part('epoch', clock_timestamp()))::int8, 1024)::int
) THEN pg_notify('taskmq' || '.kinds', '["outbox"]')::text END FROM batch
"""  # noqa: S608  # constants
"""Commits that notify wait for each other's disk flush. So of the open transactions that have
written in the same twentieth of a second, only the first notifies; the relay polls for the rest.
None does on a server that allows two-phase commits, because it could then not be prepared."""


class PostgresOutbox(OutboxTable):
    def __init__(self, url: str, channel: str) -> None:
        super().__init__("taskmq.outbox", channel)
        self._database = Database(parse(url))
        self._hub = Hub(self._database)
        self._relay_id = new_id()
        self._renew_at = 0.0
        self._is_prepared = False
        self._allows_two_phase_commit: bool | None = None

    def insert(self, rows: Sequence[NewRow], now: float, connection: object) -> int:
        caller = CallersConnection(self._database, connection, "outbox")
        self._is_prepared = self._is_prepared or bool(caller.execute(EXISTS, ()))
        self._prepare()  # not in the caller's transaction
        ids, workflows, envelopes, extras = zip(*rows, strict=True)
        columns = (texts(ids), texts(workflows), array(envelopes), array(extras))
        return int(caller.execute(INSERT, (self._channel, now, *columns))[0][0])

    def server_time(self, connection: object | None) -> float:
        if connection is None:
            return float(self._database.call(POSTGRES_TIME)[0][0])
        caller = CallersConnection(self._database, connection, "outbox")
        return float(caller.execute(POSTGRES_TIME, ())[0][0])

    def ids_within(self, connection: object, job_ids: Sequence[str]) -> set[str]:
        caller = CallersConnection(self._database, connection, "outbox")
        if not (self._is_prepared or caller.execute(EXISTS, ())):
            return set()
        return {row[0] for row in caller.execute(WITH_IDS, (self._channel, texts(job_ids)))}

    @contextmanager
    def relay_lock(self) -> Iterator[bool]:
        self._renew_at = 0.0
        is_ours = self.renew_relay_lock()
        try:
            yield is_ours
        finally:
            if is_ours:
                control.surrender(self._database, *self._lease, None)

    def renew_relay_lock(self) -> bool:
        now = time.monotonic()
        if now < self._renew_at:
            return True
        self._renew_at = now + RELAY_LEASE / 4
        return control.acquire(self._database, *self._lease, RELAY_LEASE, None)

    @property
    def _lease(self) -> tuple[str, str]:
        """The name of the relay's lease, and this process as its owner."""
        return f"outbox:{self._channel}", f"{self._relay_id}:{os.getpid()}"

    def lacks_wakeups(self) -> bool:
        if self._allows_two_phase_commit is None:
            ((self._allows_two_phase_commit,),) = self._database.call(f"SELECT {TWO_PHASE}")
        return bool(self._allows_two_phase_commit)

    def listen(self) -> CommitListener:
        return self._hub.listen((), (), ["outbox"])

    def create(self, *, check_only: bool = False) -> bool:
        _, _, files = migrate_schema(self._database.options, check_only=check_only)
        if files and check_only:
            return True
        is_missing = not self._database.call(EXISTS)
        if is_missing and not check_only:
            self._database.call(CREATE)
        return is_missing

    def close(self) -> None:
        self._hub.close()
        self._database.close()

    def _execute(self, statement: str, values: Sequence[object]) -> list[tuple[Any, ...]]:
        self._prepare()
        return self._database.call(statement.replace("?", "%s"), values)

    def _prepare(self) -> None:
        if self._is_prepared:
            return
        options = self._database.options
        if not self._database.call(EXISTS):
            if not options.create:
                raise SchemaMismatch(
                    f"{options.where} has no table {options.schema}.outbox, and ?create=off "
                    "forbids creating it; run: taskmq migrate-schema"
                )
            self._database.call(CREATE)
        self._is_prepared = True


open_outbox = PostgresOutbox
