"""Revocations that outlive workers: in a queue of the broker, or else in the result backend."""

from __future__ import annotations

import logging
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from taskmq.errors import TransportError
from taskmq.transport import LeaseStatus
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.engine_config import is_wanted
from taskmq_celery.wire.job_pages import MAX_REVOKED

from .admin import BrokerAdmin
from .drivers.base import REVOKED_QUEUE, REVOKED_TTL, Driver, NotPermitted, QueueUnavailable
from .fetched import Fetched, json_message

__all__ = ["Revocations", "has_shared_backend"]

logger = logging.getLogger("celery.worker.consumer.consumer")

RETRY_INTERVAL = 30.0
REASONS = {"revoked": LeaseStatus.CANCEL_REQUESTED, "terminated": LeaseStatus.TERMINATE_REQUESTED}
NOT_STORED = "Revocations are not stored, so workers that start later will run these tasks: %s"

NOT_READ = "Cannot read the stored revocations, so revoked tasks may run. Trying again: %s"
MERGE_PERIOD = 3600
MAX_SPARE_ENTRIES = 200
"""The queue is rewritten when that saves more entries than this."""


class _Entry(NamedTuple):
    at: float
    status: LeaseStatus
    task_ids: list[str]


_decode = msgspec.json.Decoder(_Entry).decode


def has_shared_backend(app: CeleryApp) -> bool:
    """Whether the result backend is shared between processes."""
    return is_wanted(app.backend_cls or app.conf.result_backend) and bool(app.backend.persistent)


class Revocations:
    """The revoked task ids of one broker."""

    def __init__(self, app: CeleryApp, admin: BrokerAdmin) -> None:
        self.known: dict[str, LeaseStatus] = {}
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
                self.known = {i: each.status for each in entries.values() for i in each.task_ids}
                with suppress(NotPermitted):
                    _compact(driver, entries)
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

    def status(self, task_id: str) -> LeaseStatus:
        """``HELD`` unless the task is known to be revoked."""
        if self._admin.kind.revocation_interval is not None:
            return self.known.get(task_id, LeaseStatus.HELD)
        if time.monotonic() < self._retry_at or not has_shared_backend(self._app):
            return LeaseStatus.HELD
        try:
            meta = self._app.backend.get_task_meta(task_id, cache=False)
        except Exception as error:  # any backend client's error
            logger.warning("Cannot check the result backend for revoked tasks: %r", error)
            self._retry_at = time.monotonic() + RETRY_INTERVAL
            if "django.db" in sys.modules:  # Django does not replace a broken connection itself
                sys.modules["django.db"].close_old_connections()
            return LeaseStatus.HELD
        reason = str(meta["result"]) if meta["status"] == "REVOKED" else ""
        return REASONS.get(reason, LeaseStatus.HELD)

    def _add_to_backend(self, task_ids: Sequence[str], status: LeaseStatus) -> None:
        if not has_shared_backend(self._app):
            logger.warning(NOT_STORED, "this broker needs a result backend for that")
            return
        backend = self._app.backend
        reason = "terminated" if status is LeaseStatus.TERMINATE_REQUESTED else "revoked"
        for task_id in task_ids:
            if backend.get_state(task_id) not in ("SUCCESS", "FAILURE"):
                backend.mark_as_revoked(task_id, reason)


def _entries(messages: Sequence[Fetched]) -> dict[Fetched, _Entry]:
    """The readable entries, oldest first. An expired one has no task ids."""
    entries, expired_at = {}, time.time() - REVOKED_TTL
    for message in messages:
        with suppress(msgspec.DecodeError):
            entry = _decode(message.message.body)
            entries[message] = entry if entry.at > expired_at else entry._replace(task_ids=[])
    return dict(sorted(entries.items(), key=lambda pair: pair[1].at))


def _compact(driver: Driver, entries: Mapping[Fetched, _Entry]) -> None:
    """Merge the entries of each hour, so that reads are quick and readers rarely contend."""
    hours = {(each.at // MERGE_PERIOD, each.status) for each in entries.values() if each.task_ids}
    if len(entries) - len(hours) <= MAX_SPARE_ENTRIES:
        return
    latest = {task_id: each for each in entries.values() for task_id in each.task_ids}
    merged = defaultdict(list)
    for task_id, entry in list(latest.items())[-MAX_REVOKED:]:
        merged[entry.at // MERGE_PERIOD, entry.status].append(task_id)
    for (_, status), task_ids in merged.items():
        driver.put(REVOKED_QUEUE, json_message([latest[task_ids[-1]].at, status.value, task_ids]))
    for message in entries:
        driver.remove(message)
