"""Revocations that outlive workers: in a queue of the broker, or else in the result backend."""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from typing import Any

import msgspec

from taskmq.errors import TransportError
from taskmq.transport import LeaseStatus
from taskmq_celery.configuration.engine_config import is_wanted
from taskmq_celery.execution.run_job import EXCEPTIONS

from .admin import BrokerAdmin
from .drivers.base import REVOKED_QUEUE, REVOKED_TTL, NotPermitted
from .fetched import json_message

__all__ = ["Revocations", "has_shared_backend"]

logger = logging.getLogger("celery.worker.consumer.consumer")

BACKEND_RETRY = 30.0
REASONS = {"revoked": LeaseStatus.CANCEL_REQUESTED, "terminated": LeaseStatus.TERMINATE_REQUESTED}
NOT_STORED = "Revocations are not stored, so workers that start later will run these tasks: %s"

_decode = msgspec.json.Decoder(tuple[float, LeaseStatus, list[str]]).decode


def has_shared_backend(app: Any) -> bool:
    """Whether every process can read what one writes to the result backend."""
    return is_wanted(app.backend_cls or app.conf.result_backend) and bool(app.backend.persistent)


class Revocations:
    """The revoked task ids of one broker."""

    def __init__(self, app: Any, admin: BrokerAdmin) -> None:
        self.known: dict[str, LeaseStatus] = {}
        """The contents of the queue at the last `refresh`."""
        self._app = app
        self._admin = admin
        self._backend_retry_at = 0.0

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
        """Read the queue, and delete its expired entries."""
        if self._admin.kind.revocation_interval is None:
            return
        known: dict[str, LeaseStatus] = {}
        try:
            with self._admin.driver() as driver, driver.browse(REVOKED_QUEUE) as entries:
                for entry in entries:
                    with suppress(msgspec.DecodeError):
                        at, status, task_ids = _decode(entry.message.body)
                        if time.time() - at > REVOKED_TTL:
                            driver.remove(entry)
                        else:
                            known.update(dict.fromkeys(task_ids, status))
        except TransportError as error:
            logger.debug("Cannot read the revoked tasks: %s", error)
        else:
            self.known = known

    def status(self, task_id: str) -> LeaseStatus:
        """``HELD`` unless the task is known to be revoked."""
        if self._admin.kind.revocation_interval is not None:
            return self.known.get(task_id, LeaseStatus.HELD)
        if time.monotonic() < self._backend_retry_at or not has_shared_backend(self._app):
            return LeaseStatus.HELD
        try:
            meta = self._app.backend.get_task_meta(task_id, cache=False)
        except Exception as error:  # of any backend's client
            logger.warning("Cannot check the result backend for revoked tasks: %r", error)
            self._backend_retry_at = time.monotonic() + BACKEND_RETRY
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
        error = import_module(EXCEPTIONS).TaskRevokedError(reason)
        for task_id in task_ids:
            if backend.get_state(task_id) not in ("SUCCESS", "FAILURE"):
                backend.store_result(task_id, error, "REVOKED")
