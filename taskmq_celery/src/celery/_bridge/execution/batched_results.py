"""Defer the write of a task's result to the worker's next batch, if no code can notice.

Celery stores a result before it calls ``on_success`` and sends ``task_success``. If the task has a
hook or receiver that runs after that point, the result is still written at once.
"""

from __future__ import annotations

import sys
from operator import attrgetter
from types import MethodType
from typing import Any

from kombu.utils.encoding import ensure_bytes

from celery import signals
from celery.states import SUCCESS
from taskmq_celery.execution.backend_record import BackendRecord, encode_result_meta
from taskmq_celery.execution.request_state import PENDING_RETRY, ResultSlot

from .outcomes import is_from_message

__all__ = ("batch_result", "has_result_observers", "note_written")

MAX_BATCHED_BYTES = 64 * 1024
"""The largest record that is batched, in bytes. A larger one gains nothing from it."""
_write_path = attrgetter(
    "mark_as_done",
    "store_result",
    "_store_result",
    "_set_with_state",
    "set",
    "_set",
    "encode",
    "encode_result",
)
REDIS_BACKEND = "celery.backends.redis"
OWN_MODULES = "celery.backends."
HARMLESS_RECEIVERS = (
    "celery.fixups.django",
    "opentelemetry.instrumentation.celery",
    "celery._bridge.tracing",
)
"""Modules whose receivers never read a stored result."""


def has_result_observers(task: Any) -> bool:
    """Whether a signal receiver may expect the task's result to be stored when it is called."""
    return any(
        getattr(receiver, "__module__", None) not in HARMLESS_RECEIVERS
        for signal in (signals.task_success, signals.task_postrun)
        if signal.receivers
        for receiver in signal._live_receivers(task)
    )


def batch_result(slot: ResultSlot, backend: Any, request: Any, value: Any, encoded: Any) -> bool:
    """Put the backend's record into ``slot``. False if the caller has to store it itself.

    ``encoded`` is the value as the engine has encoded it, or ``None``.
    """
    if not slot.may_wait or vars(request).get(PENDING_RETRY) or not _is_shared(slot, backend):
        return False
    if is_from_message(request) and (request.chord or request.chain):
        return False  # Its successors do not wait for a batch.
    if request.delivery_info.get("redelivered") is not False:  # It must not overwrite a success.
        return False
    if encoded is not None and len(encoded.data) > MAX_BATCHED_BYTES:
        return False
    if type(value) is str and len(value) > MAX_BATCHED_BYTES:
        return False
    data, expires = _encode_record(backend, request, value, encoded), backend.expires or 0
    if len(data) > MAX_BATCHED_BYTES or not isinstance(expires, int):
        return False
    db, key = int(backend.connparams.get("db") or 0), backend.get_key_for_task(request.id)
    slot.record = BackendRecord(slot.is_transient, db, key, data, expires)
    return True


def _encode_record(backend: Any, request: Any, value: Any, encoded: Any) -> bytes:
    meta = backend._get_result_meta(backend.prepare_value(value), SUCCESS, None, request)
    meta["task_id"] = request.id
    if backend.serializer == "json" and not backend.compression:
        data = encode_result_meta(meta, encoded)
        if data is not None:
            return data
    record: bytes = ensure_bytes(backend.encode(meta))
    return record


def note_written(slot: ResultSlot, backend: Any) -> None:
    """The backend has the result, so the job's own record would be a duplicate."""
    if slot.is_transient and backend.written_by_worker:
        slot.record = BackendRecord(True)


def _is_shared(slot: ResultSlot, backend: Any) -> bool:
    """Whether this is the unmodified Redis backend, on the broker's server."""
    if type(backend) is not getattr(sys.modules.get(REDIS_BACKEND), "RedisBackend", None):
        return False
    methods = _write_path(backend)
    state = methods, tuple(map(type, methods))  # A wrapt proxy equals the method that it wraps.
    checked, is_shared = vars(backend).get("_shares_server", (None, False))
    if state != checked:
        is_shared = slot.shares_server(backend.connparams) and all(map(_is_unpatched, methods))
        backend._shares_server = state, is_shared
    return bool(is_shared)


def _is_unpatched(method: Any) -> bool:
    if type(method) is not MethodType or hasattr(method.__func__, "__wrapped__"):
        return False
    module: str = getattr(method.__func__, "__globals__", {}).get("__name__", "")
    return module.startswith(OWN_MODULES)
