"""Revocations that outlive workers: in a queue of the broker, or else in the result backend.

A stored revocation applies to the calls made before it, so that a task id can be used again.
"""

from __future__ import annotations

import datetime
import logging
import sys
import time
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from taskmq.base.slices import pages_of
from taskmq.errors import TransportError
from taskmq.transport import LeaseStatus
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.engine_config import is_wanted
from taskmq_celery.wire.backend_batches import BATCH_SIZE, batched
from taskmq_celery.wire.job_pages import MAX_REVOKED
from taskmq_celery.wire.send_time import called_at

from .admin import BrokerAdmin
from .drivers.base import REVOKED_QUEUE, REVOKED_TTL, Driver, NotPermitted, QueueUnavailable
from .fetched import Fetched, json_message
from .held import HeldJob

__all__ = ["Revocations", "has_shared_backend"]

logger = logging.getLogger("celery.worker.consumer.consumer")

RETRY_INTERVAL = 30.0
REASONS = {"revoked": LeaseStatus.CANCEL_REQUESTED, "terminated": LeaseStatus.TERMINATE_REQUESTED}
NOT_STORED = "Revocations are not stored, so workers that start later will run these tasks: %s"

NOT_READ = "Cannot read the stored revocations, so revoked tasks may run. Trying again: %s"
MERGE_PERIOD = 3600
MAX_SPARE_ENTRIES = 200
"""The queue is rewritten when that saves more entries than this."""
TIMES = "taskmq_revoked_at"
"""The header of a merged entry: for each id, by how many seconds it precedes the entry's time."""
MAX_MERGED = 500
"""Ids in one entry. Its headers must fit into one AMQP frame."""


class _Entry(NamedTuple):
    at: float
    status: LeaseStatus
    task_ids: list[str]


class _Revocation(NamedTuple):
    at: float
    status: LeaseStatus


_decode = msgspec.json.Decoder(_Entry).decode


def has_shared_backend(app: CeleryApp) -> bool:
    """Whether the result backend is shared between processes."""
    return is_wanted(app.backend_cls or app.conf.result_backend) and bool(app.backend.persistent)


class Revocations:
    """The revoked task ids of one broker."""

    def __init__(self, app: CeleryApp, admin: BrokerAdmin) -> None:
        self.known: dict[str, _Revocation] = {}
        """The contents of the queue at the last `refresh`."""
        self.is_stale = False
        self._app = app
        self._admin = admin
        self._retry_at = 0.0

    def add(self, task_ids: Sequence[str], status: LeaseStatus) -> None:
        """Store a revocation. Raises `TransportError`."""
        if self._admin.kind.revocation_interval is None:
            self._add_to_backend(task_ids, status)
            return
        with self._admin.driver() as driver:
            try:
                driver.put(REVOKED_QUEUE, json_message([time.time(), status.value, list(task_ids)]))
            except NotPermitted as error:
                driver.warn_once(NOT_STORED, error)

    def refresh(self) -> None:
        """Read the queue. After a failure, `is_stale` is set and `known` stays as it was."""
        if self._admin.kind.revocation_interval is None or time.monotonic() < self._retry_at:
            return
        try:
            with self._admin.driver() as driver, driver.browse(REVOKED_QUEUE) as messages:
                entries = _entries(messages)
                self.known = _latest(entries)
                with suppress(NotPermitted):
                    _compact(driver, entries, self.known)
        except TransportError as error:
            if not self.is_stale:
                logger.warning(NOT_READ, error)
            self.is_stale = True
            if isinstance(error, NotPermitted) and not isinstance(error, QueueUnavailable):
                self._retry_at = time.monotonic() + RETRY_INTERVAL
        else:
            if self.is_stale:
                logger.warning("The stored revocations have been read.")
            self.is_stale = False

    def status(self, job: HeldJob) -> LeaseStatus:
        """``HELD`` unless the job is known to be revoked."""
        if self._admin.kind.revocation_interval is not None:
            return self.known_status(job)
        return _status(job, self._read_backend(job.task_id))

    def known_status(self, job: HeldJob) -> LeaseStatus:
        """Like `status`, without asking the result backend."""
        return _status(job, self.known.get(job.task_id))

    def _read_backend(self, task_id: str) -> _Revocation | None:
        if time.monotonic() < self._retry_at or not has_shared_backend(self._app):
            return None
        try:
            meta = self._app.backend.get_task_meta(task_id, cache=False)
        except Exception as error:  # any backend client's error
            logger.warning("Cannot check the result backend for revoked tasks: %r", error)
            self._retry_at = time.monotonic() + RETRY_INTERVAL
            if "django.db" in sys.modules:  # Django does not replace a broken connection itself
                sys.modules["django.db"].close_old_connections()
            return None
        reason = str(meta["result"]) if meta["status"] == "REVOKED" else ""
        if reason not in REASONS:
            return None
        return _Revocation(_latest_reading(meta.get("date_done")), REASONS[reason])

    def _add_to_backend(self, task_ids: Sequence[str], status: LeaseStatus) -> None:
        if not has_shared_backend(self._app):
            logger.warning(NOT_STORED, "this broker needs a result backend for that")
            return
        backend = self._app.backend
        reason = "terminated" if status is LeaseStatus.TERMINATE_REQUESTED else "revoked"
        for page in pages_of(task_ids, BATCH_SIZE):
            with batched(backend, page):
                for task_id in page:
                    if backend.get_state(task_id) not in ("SUCCESS", "FAILURE"):
                        backend.mark_as_revoked(task_id, reason)


def _status(job: HeldJob, found: _Revocation | None) -> LeaseStatus:
    if found is None or called_at(job.sealed.envelope) > round(found.at, 4):
        return LeaseStatus.HELD
    return found.status


def _latest_reading(date_done: object) -> float:
    """The latest time that a result's date can mean: backends drop its zone or its fraction."""
    try:
        done = datetime.datetime.fromisoformat(str(date_done))
    except ValueError:
        return time.time()
    at = max(
        done.timestamp(), done.replace(tzinfo=done.tzinfo or datetime.timezone.utc).timestamp()
    )
    return at + next((unit / 1e6 for unit in (10**6, 1000) if done.microsecond % unit == 0), 0)


def _entries(messages: Sequence[Fetched]) -> dict[Fetched, _Entry]:
    """The readable entries. An expired one has no task ids."""
    entries, expired_at = {}, time.time() - REVOKED_TTL
    for message in messages:
        with suppress(msgspec.DecodeError):
            entry = _decode(message.message.body)
            entries[message] = entry if entry.at > expired_at else entry._replace(task_ids=[])
    return entries


def _latest(entries: Mapping[Fetched, _Entry]) -> dict[str, _Revocation]:
    """The last revocation of each task id."""
    found = []
    for fetched, entry in entries.items():
        ages = [0.0] * len(entry.task_ids)
        with suppress(KeyError, TypeError, msgspec.DecodeError):
            given = msgspec.json.decode(fetched.message.headers[TIMES], type=list[float])
            ages = given if len(given) == len(ages) else ages
        for task_id, age in zip(entry.task_ids, ages, strict=True):
            found.append((task_id, _Revocation(round(entry.at - age, 4), entry.status)))
    return dict(sorted(found, key=lambda pair: pair[1].at))


def _compact(
    driver: Driver, entries: Collection[Fetched], known: Mapping[str, _Revocation]
) -> None:
    """Merge the entries of each hour, so that reads are quick and readers rarely contend."""
    if len(entries) <= MAX_SPARE_ENTRIES:
        return
    hours = defaultdict(list)
    for task_id in sorted(known, key=lambda each: known[each].at)[-MAX_REVOKED:]:
        hours[known[task_id].at // MERGE_PERIOD, known[task_id].status].append(task_id)
    merged = [
        ids[start : start + MAX_MERGED]
        for ids in hours.values()
        for start in range(0, len(ids), MAX_MERGED)
    ]
    if len(entries) - len(merged) <= MAX_SPARE_ENTRIES:
        return
    for task_ids in merged:
        at, status = known[task_ids[-1]]
        ages = msgspec.json.encode([round(at - known[each].at, 4) for each in task_ids]).decode()
        entry = json_message([at, status.value, task_ids])
        driver.put(REVOKED_QUEUE, entry._replace(headers={TIMES: ages}))
    for message in entries:
        driver.remove(message)
