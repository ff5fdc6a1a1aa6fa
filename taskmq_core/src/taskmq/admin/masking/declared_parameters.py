"""Parameter names in the store, for dashboards and commands that do not have a job's task."""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Protocol
from weakref import WeakKeyDictionary

import msgspec

from taskmq.base.deadlines import within
from taskmq.config import Config
from taskmq.errors import TaskmqError
from taskmq.jobs.active_job import without_retries
from taskmq.transport import Transport
from taskmq.transport.documents.declarations import changes_for

from .parameters import UNNAMED, Parameters, TaskOwner, parameters_of, signature_of_task, task_names

__all__ = ["KIND", "StoreOwner", "declare_parameters", "parameters_for_display"]

KIND = "taskmq:parameters"
"""The kind of the documents. Each is named after its task, and has its `Parameters` as JSON."""
MAX_AGE = READ_TIMEOUT = 2.0


class StoreOwner(TaskOwner, Protocol):
    @property
    def config(self) -> Config: ...

    @property
    def transport(self) -> Transport: ...


_cache: WeakKeyDictionary[StoreOwner, tuple[float, Mapping[str, Parameters]]] = WeakKeyDictionary()


def declare_parameters(runtime: StoreOwner) -> None:
    """Store the parameters of a worker's tasks. Raises `TransportError`.

    A task that takes only ``*args`` may be a stub, so it does not replace another's names.
    """
    inspectable = (x for x in task_names(runtime) if signature_of_task(runtime, x) is not None)
    found = {name: parameters_of(runtime, name) for name in inspectable}
    own = {
        name: msgspec.json.encode(replace(each, secret_names=tuple(runtime.config.secret_names)))
        for name, each in found.items()
        if each.positional or not each.rest
    }
    stored = {one.name: one for one in runtime.transport.documents(KIND, list(own))} if own else {}
    if changes := changes_for(KIND, own, stored):
        runtime.transport.write(changes)


def parameters_for_display(runtime: StoreOwner, task: str) -> Parameters:
    """Those of the app's task, or else those that a worker has declared. Without either, every
    positional argument counts as secret."""
    if signature_of_task(runtime, task) is not None:
        return parameters_of(runtime, task)
    return _declared(runtime).get(task) or Parameters(rest=UNNAMED)


def _declared(runtime: StoreOwner) -> Mapping[str, Parameters]:
    read_at, known = _cache.get(runtime, (None, {}))
    if read_at is None or time.monotonic() > read_at + MAX_AGE:
        with suppress(TaskmqError, msgspec.DecodeError), without_retries(), within(READ_TIMEOUT):
            found = runtime.transport.documents(KIND)
            known = {each.name: msgspec.json.decode(each.data, type=Parameters) for each in found}
        _cache[runtime] = time.monotonic(), known
    return known
