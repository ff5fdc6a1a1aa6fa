"""Let kombu 5.7 use every version of redis-py that we support.

An install over Celery 5.2 upgrades kombu, and keeps the application's redis-py. kombu 5.7 refuses
versions below 6.1, although it still has the code for them. No requirement can rule out that pair
without moving the pins of other applications.
"""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Any

import redis
from kombu.exceptions import VersionMismatch

from taskmq.base.first_use import once
from taskmq_celery.kombu_private import can_choose_redis_client

__all__ = ("accept_older_redis",)

OLDEST = (4, 5, 2)


@once
def accept_older_redis() -> None:
    """Changes nothing where kombu accepts the installed redis-py."""
    if not OLDEST <= redis.VERSION < (6, 1) or not can_choose_redis_client():
        return
    kombu = import_module("kombu.transport.redis")
    get_client = kombu.Channel._get_client

    def client_class(channel: Any) -> Any:
        try:
            return get_client(channel)
        except VersionMismatch:
            if prefix := channel.global_keyprefix:
                return partial(kombu.PrefixedStrictRedis, global_keyprefix=prefix)
            return redis.Redis

    kombu.Channel._get_client = client_class
