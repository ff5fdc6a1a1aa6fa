"""The engine's store beside kombu's lists, for workers that run without Lua."""

from __future__ import annotations

from contextlib import closing, suppress
from dataclasses import replace

from redis import ResponseError

from taskmq import Transport
from taskmq.base.clock import SystemClock
from taskmq.errors import TransportError, TransportUnavailable
from taskmq.transports.redis import Options, transport
from taskmq.transports.redis.server import Server
from taskmq_celery.celery_app import CeleryApp

from .pipelines import Pipelines
from .settings import store_options

__all__ = ["open_store", "store_exists", "stranded_jobs"]

UNFINISHED = ("ready", "delayed", "leased", "waiting", "held", "parked")


def open_store(app: CeleryApp) -> Transport:
    """Connects on first use."""
    return transport.open_store(_options(app), SystemClock())


def store_exists(app: CeleryApp) -> bool:
    """Whether a native job has been stored without Lua. Raises `TransportUnavailable`."""
    try:
        with closing(Server(_options(app))) as server:
            return bool(server.ask("EXISTS", "meta"))
    except TransportUnavailable:
        raise
    except TransportError:  # an ACL hides the key
        return False


def _options(app: CeleryApp) -> Options:
    return replace(store_options(app), lua=False)


def stranded_jobs(redis: Pipelines, options: Options, queues: list[str]) -> list[str]:
    """A warning if processes that run Lua have stored jobs for these queues."""
    count = 0
    with suppress(ResponseError):  # an ACL may hide the keys
        for queue in queues:
            sizes = [("ZCARD", f"{options.prefix}{state}:{queue}") for state in UNFINISHED]
            count += sum(redis.atomically(sizes) or ())
    if not count:
        return []
    return [
        f"{count} jobs on {options.where} were stored with Lua, and workers without Lua cannot "
        "run them. Keep a worker that may run scripts until they are done"
    ]
