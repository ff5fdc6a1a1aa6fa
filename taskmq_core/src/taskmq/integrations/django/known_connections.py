"""Tell a coroutine, without a thread switch, whether it may be inside ``atomic()``.

Its transaction would belong to the thread that ``sync_to_async`` chooses, and only that thread can
look its connections up. So those of all threads are checked.
"""

from __future__ import annotations

import weakref
from concurrent.futures import Executor
from typing import Any

from asgiref.sync import AsyncToSync, SyncToAsync
from django.apps import apps
from django.db import connections
from django.db.backends.signals import connection_created

from taskmq.transactions.django_connections import used_connections
from taskmq.transport.to_thread import transaction_thread_finders

__all__ = ["may_be_in_transaction", "waiting_caller"]

_known: dict[weakref.ref[Any], Executor | None] = {}
"""The connections, each with the executor of its thread if ``sync_to_async`` has started that."""
_knows_all = not apps.apps_ready
"""False if this module was imported after Django's setup, when other threads may have connected."""


def may_be_in_transaction() -> bool:
    """False only if no thread of this process is inside ``atomic()``."""
    for reference in _known.copy():
        if (connection := reference()) is not None and connection.in_atomic_block:
            return True
    return not _knows_all


def waiting_caller() -> Executor | None:
    """The executor of the thread that is in ``async_to_sync`` for the running coroutine, if any."""
    executor: Executor | None = getattr(AsyncToSync.executors, "current", None)
    return executor


def _transaction_thread() -> Executor | None:
    """The thread of ``sync_to_async``, if it may be inside ``atomic()``."""
    if not may_be_in_transaction():
        return None
    if (caller := waiting_caller()) is not None:
        return caller
    own = _own_executor()
    for reference, executor in _known.copy().items():
        if executor is own and (connection := reference()) and connection.in_atomic_block:
            return own
    return None


def _own_executor() -> Executor | None:
    """That of the request or other thread-sensitive context, or else the process's."""
    context = SyncToAsync.thread_sensitive_context.get(None)
    if context is None:
        return SyncToAsync.single_thread_executor
    return SyncToAsync.context_to_thread_executor.get(context)


def _add(connection: Any, **_: object) -> None:
    is_for_coroutine = hasattr(SyncToAsync.threadlocal, "main_event_loop")
    reference = weakref.ref(connection, lambda gone: _known.pop(gone, None))
    _known[reference] = _own_executor() if is_for_coroutine else None


transaction_thread_finders.append(_transaction_thread)
connection_created.connect(_add)  # atomic() connects before its block begins
if "settings" in vars(connections):  # Otherwise none exists, and Django may have no settings yet.
    for _each in used_connections():
        _add(_each)
