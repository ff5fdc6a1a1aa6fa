"""Write task results to a Redis result backend in batches, just before their jobs are settled.

This applies when the backend is on the broker's server, so the two fail together. The process that
runs a task encodes the backend's record and passes it on in the settlement. See docs/adr/0021.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from taskmq.codec import Payload
from taskmq.errors import ConfigError, StoreFull, TransportError, TransportUnavailable
from taskmq.transport import Ack, Settlement
from taskmq.transport.documents.repeated_secrets import flagged, repeated_in
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.errors import FAILURES, translate
from taskmq.transports.redis.links import ServerLink
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.options import Options
from taskmq_celery.execution.result_encoding import (
    CARRIER,
    NO_RECORD,
    BackendRecord,
    Unrecorded,
    unpack,
)
from taskmq_celery.message import TRANSIENT

__all__ = ["ResultWriter", "recent_successes"]

logger = logging.getLogger("celery.app.trace")

RECENT_SUCCESSES = 100
"""How many records of succeeded tasks a worker keeps by default, for the dashboard."""
RECORDS_PER_SECOND = 20.0
"""Above this rate, only a sample of those records is kept."""
MAX_RECENT_BYTES = 4096
"""The largest result whose record is kept."""
FORGET_BATCH = 20
TRANSIENT_HEADER = TRANSIENT.encode()
WRITE_RESULTS = """
local selected = ARGV[1]
for index, key in ipairs(KEYS) do
  local db, value, expires = unpack(ARGV, 3 * index - 1, 3 * index + 1)
  if db ~= selected then redis.call('SELECT', db) selected = db end
  if expires ~= '0' then redis.call('SET', key, value, 'EX', expires)
  else redis.call('SET', key, value) end
  redis.call('PUBLISH', key, value)
end
"""


def recent_successes(conf: Any) -> int | None:
    """The setting ``taskmq_recent_successes``; ``None`` for all. Raises `ConfigError`."""
    value = conf.get("taskmq_recent_successes", RECENT_SUCCESSES)
    if value == "all":
        return None
    if type(value) is not int or value < 0:
        raise ConfigError(f"taskmq_recent_successes must be a count or 'all', got {value!r}")
    return value


class ResultWriter:
    """Stores the backend records that settlements carry, and drops the jobs' duplicate records.

    ``recent`` is the number of succeeded jobs to keep nevertheless; ``None`` keeps all.
    """

    def __init__(self, store: InboundStore, options: Options, recent: int | None) -> None:
        self._store, self._options = store, options
        self._recent = None if recent is None else _RecentSuccesses(recent)
        self._is_script_refused = False
        self._other_databases: dict[int, ServerLink] = {}

    def shares_server(self, parameters: Mapping[str, Any]) -> bool:
        """Whether a redis-py client with these parameters reaches this server as the same user."""
        own = self._options
        if own.cluster or own.service or own.alternates or "credential_provider" in parameters:
            return False
        if own.unix_socket is not None:
            is_same = parameters.get("path") == own.unix_socket
        else:
            is_same = own.addresses == ((parameters.get("host"), int(parameters.get("port") or 0)),)
        login = parameters.get("username") or None, parameters.get("password") or None
        return is_same and login == (own.username, own.password)

    def write(self, settlements: Sequence[Settlement]) -> Sequence[Settlement]:
        """Write the records that the settlements carry, and return them for the store."""
        carried = {
            index: (each, *unpack(each.result))
            for index, each in enumerate(settlements)
            if type(each) is Ack and each.result is not None and each.result.codec == CARRIER
        }
        if not carried:
            return settlements
        is_written = self._write([record for _, record, _ in carried.values() if record.value])
        sent = list(settlements)
        for index, (ack, record, result) in carried.items():
            is_duplicate = record.replaces_job and (is_written or not record.value)
            sent[index] = self._settlement(ack, result, is_duplicate=is_duplicate)
        return sent

    def forget_surplus(self) -> None:
        """After an exchange, delete the succeeded jobs that are no longer recent."""
        if self._recent is not None and (old := self._recent.take_surplus()):
            with suppress(TransportError):  # They also expire.
                self._store.forget(old)

    def _settlement(self, ack: Ack, result: Payload | None, *, is_duplicate: bool) -> Ack:
        if (repeated := repeated_in(ack.envelope)) and repeated.texts:  # the backend lacks them
            return Ack(ack.delivery, flagged(result), ack.spawn, ack.envelope)
        if is_duplicate and not ack.spawn and self._recent:
            is_small = result is None or len(result.data) <= MAX_RECENT_BYTES
            if not (is_small and self._recent.admit(ack.delivery.job_id)):
                if result is not None and TRANSIENT_HEADER in ack.delivery.envelope:
                    result = Unrecorded(result.codec, result.data)
                else:  # a message, whose job has no dependents
                    result = NO_RECORD
        return Ack(ack.delivery, result, ack.spawn, ack.envelope if repeated else b"")

    def _write(self, records: Sequence[BackendRecord]) -> bool:
        """Whether the backend has the records. After an outage the worker settles them again."""
        if not records:
            return True
        try:
            is_lone = len(records) == 1 and records[0].db == self._options.db  # a script costs more
            if is_lone or self._is_script_refused or not self._write_by_script(records):
                self._write_singly(records)
        except TransportUnavailable:
            raise
        except TransportError as error:
            logger.error(
                "The result backend refused %d results; they are kept with their jobs: %s",
                len(records),
                error,
            )
            return False
        return True

    def _write_by_script(self, records: Sequence[BackendRecord]) -> bool:
        arguments = [*(each.key for each in records), b"%d" % self._options.db]
        for each in records:
            arguments += b"%d" % each.db, each.value, b"%d" % each.expires
        try:
            self._store.command("EVAL", WRITE_RESULTS, str(len(records)), *arguments)
        except (TransportUnavailable, StoreFull):
            raise
        except TransportError as error:
            logger.info("Redis refused a batch of results, so they are written singly: %s", error)
            self._is_script_refused = True
            return False
        return True

    def _write_singly(self, records: Sequence[BackendRecord]) -> None:
        """Send the commands that Celery sends, in one round trip for each database."""
        for db in {each.db for each in records}:
            send = partial(_set_and_publish, [each for each in records if each.db == db])
            if db == self._options.db:
                self._store.session(send)
                continue
            if db not in self._other_databases:
                self._other_databases[db] = ServerLink(replace(self._options, db=db))
            try:
                self._other_databases[db].session(send)
            except FAILURES as error:
                raise translate(error, self._options.where, self._options.namespace) from error

    def close(self) -> None:
        for link in self._other_databases.values():
            link.close()


def _set_and_publish(records: Sequence[BackendRecord], connection: DeadlineConnection) -> None:
    commands: list[tuple[bytes | str, ...]] = []
    for each in records:
        expiry = ("EX", str(each.expires)) if each.expires else ()
        commands += ("SET", each.key, each.value, *expiry), ("PUBLISH", each.key, each.value)
    connection.pipeline(commands)


class _RecentSuccesses:
    """Chooses the succeeded jobs that keep a record: the latest ones, at a bounded rate."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._ids: deque[str] = deque()
        self._tokens, self._refilled_at = float(size), time.monotonic()

    def admit(self, job_id: str) -> bool:
        now = time.monotonic()
        refill = (now - self._refilled_at) * RECORDS_PER_SECOND
        self._tokens, self._refilled_at = min(self._size, self._tokens + refill), now
        if self._tokens < 1:
            return False
        self._tokens -= 1
        self._ids.append(job_id)
        return True

    def take_surplus(self) -> list[str]:
        surplus = len(self._ids) - self._size
        return [self._ids.popleft() for _ in range(surplus)] if surplus >= FORGET_BATCH else []
