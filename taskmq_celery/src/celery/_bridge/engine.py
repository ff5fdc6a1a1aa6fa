"""Access to the engine of a Celery app: one `taskmq.App` for each.

It is made when it is first needed, again when the settings change, and again in a forked child:
connections do not survive a fork. The Celery app supplies the function that builds it, so any
module of the bridge can import this one, and importing it does not load the engine.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from weakref import WeakSet, WeakValueDictionary

from kombu.exceptions import EncodeError, OperationalError

import taskmq
from taskmq import errors
from taskmq_celery.wire.mode import Mode, broker_of
from taskmq_celery.wire.scripting import detect

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.broker.combined import BrokerTransport
    from taskmq_celery.wire.redis.transport import RedisWire

    from .engine_app import CeleryEngine

__all__ = [
    "Built",
    "EngineBuilder",
    "MemoryStores",
    "close_engine",
    "engine_for",
    "live_url",
    "purge",
    "register_task",
    "translated",
]

MemoryStores = WeakValueDictionary[tuple[int, str], "taskmq.Transport"]
EngineBuilder = Callable[["Celery", "Built | None", MemoryStores], "Built"]

_memory_stores: MemoryStores = WeakValueDictionary()
"""In-memory stores by process and URL. As with kombu, apps with the same URL share their queues. A
store lives as long as an app uses it."""


class Built(NamedTuple):
    """An engine, the settings that it was built from, and the workers' engines on its store."""

    pid: int
    revision: int
    url: str | None
    engine: CeleryEngine
    workers: WeakSet[CeleryEngine]
    connection: tuple[Any, ...]
    mode: Mode
    is_provisional: bool
    """Whether it was built before Redis had reported if it runs Lua."""


def engine_for(app: Celery, **changes: Any) -> CeleryEngine:
    """The engine of a Celery app.

    ``changes`` are fields of `taskmq.Config`: then it is a new App, for a worker, on the same
    store. Raises `taskmq.ConfigError` for settings that the engine cannot work with.
    """
    conf, built = app.conf, app._engine
    key = (os.getpid(), conf.revision, live_url(conf))
    if built is None or (built.pid, built.revision, built.url) != key:
        build = app._taskmq_engine_builder()
        with app._finalize_mutex:  # two threads must not create two in-memory stores
            built, key = app._engine, (os.getpid(), conf.revision, live_url(conf))
            if built is None or (built.pid, built.revision, built.url) != key:
                built = app._engine = build(app, built, _memory_stores)
    elif built.is_provisional and not conf.task_always_eager and detect(app) != "unknown":
        build = app._taskmq_engine_builder()
        with app._finalize_mutex:
            if app._engine is built:
                app._engine = build(app, built, _memory_stores)
            built = app._engine or built
    engine = built.engine
    if changes:
        engine = engine.for_worker(**changes)
        built.workers.add(engine)
    return engine


def close_engine(app: Celery) -> None:
    """Close the store of an app; the next use opens it again."""
    built, app._engine = app._engine, None
    app._forget_publishers()
    if built is not None and built.pid == os.getpid():
        built.engine.close()


def register_task(app: Celery, name: str) -> None:
    """Add a newly registered Celery task to the app's existing engines."""
    if app._engine is None:
        return
    for engine in (app._engine.engine, *app._engine.workers):
        engine.add_job(name)


def purge(app: Celery, queues: Sequence[str]) -> int:
    """Delete the waiting jobs of these queues and return their number."""
    with translated():
        transport = engine_for(app).transport
        if broker_of(app.conf).has_celery_queues:
            return sum(map(cast("RedisWire | BrokerTransport", transport).purge_as_celery, queues))
        return sum(map(transport.purge, queues))


def live_url(conf: Any) -> str | None:
    """The broker URL, if its source can change it without a new revision of the settings. As in
    Celery, environment variables are read only once."""
    return conf.broker_write_url if conf.is_live else None


class translated:  # noqa: N801  # used like a statement
    """A ``with`` block that converts the engine's errors to kombu's."""

    # A class is cheaper than a generator, and every publish uses it.
    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, errors.EncodeError):
            raise EncodeError(str(error.__cause__ or error)) from error
        if isinstance(error, (errors.TransportUnavailable, errors.StoreFull)):
            raise OperationalError(str(error)) from error
