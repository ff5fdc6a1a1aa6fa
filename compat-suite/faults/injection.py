"""Ways to break a broker. Each is a context manager: the fault lasts as long as its block."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from .brokers import RedisBroker, SentinelBroker

LATENCY = 0.01
CACHE_ROOM = 4_000_000
CACHE_VALUE = "x" * 20_000


@contextmanager
def nothing(broker: RedisBroker) -> Iterator[None]:
    yield


def add_latency(broker: RedisBroker) -> None:
    for proxy in broker.proxies.values():
        proxy.delay(LATENCY)


@contextmanager
def pause(broker: RedisBroker) -> Iterator[None]:
    broker.server.pause()
    yield
    broker.server.resume()


@contextmanager
def reset(broker: RedisBroker) -> Iterator[None]:
    """Connections are reset, and new ones are refused."""
    for proxy in broker.proxies.values():
        proxy.refuse()
        proxy.reset()
    yield
    for proxy in broker.proxies.values():
        proxy.heal()


@contextmanager
def half_open(broker: RedisBroker) -> Iterator[None]:
    """Existing connections go silent for good; new ones work."""
    for proxy in broker.proxies.values():
        proxy.strand()
    yield


@contextmanager
def cut_idle(broker: RedisBroker) -> Iterator[None]:
    """Redis closes connections that are idle for a second, before the callers go on."""
    broker.admin.config_set("timeout", 1)
    time.sleep(3)
    broker.admin.config_set("timeout", 0)
    yield


@contextmanager
def restart(broker: RedisBroker) -> Iterator[None]:
    """An orderly restart that keeps the data."""
    broker.admin.config_set("save", "3600 1")
    broker.server.stop()
    yield
    broker.server.start()


def take_snapshot(broker: RedisBroker) -> None:
    broker.admin.save()


@contextmanager
def crash(broker: RedisBroker) -> Iterator[None]:
    """The server comes back from its last snapshot."""
    broker.server.kill()
    yield
    broker.server.start()


@contextmanager
def failover(broker: RedisBroker) -> Iterator[None]:
    assert isinstance(broker, SentinelBroker)
    broker.server.kill()
    yield
    broker.promote_replica()


@contextmanager
def frozen_master(broker: RedisBroker) -> Iterator[None]:
    """A failover that leaves the connections to the old master half-open."""
    assert isinstance(broker, SentinelBroker)
    broker.server.pause()
    yield
    broker.promote_replica()


@contextmanager
def full(broker: RedisBroker) -> Iterator[None]:
    broker.admin.config_set("maxmemory", 1)
    yield
    broker.admin.config_set("maxmemory", 0)


@contextmanager
def evict(broker: RedisBroker) -> Iterator[None]:
    """A cache on the same server pushes out every key that is not in constant use."""
    broker.admin.config_set("maxmemory-policy", "allkeys-lru")
    broker.admin.config_set("maxmemory", broker.statistic("used_memory") + CACHE_ROOM)
    # Redis measures a key's idle time in whole seconds, so this has to take several.
    for number in range(1500):
        broker.admin.set(f"cache:{number}", CACHE_VALUE)
        time.sleep(0.003)
    broker.admin.config_set("maxmemory", 0)
    yield


@contextmanager
def wipe(broker: RedisBroker) -> Iterator[None]:
    broker.admin.flushdb()
    yield


@contextmanager
def no_new_connections(broker: RedisBroker) -> Iterator[None]:
    broker.admin.config_set("maxclients", 1)
    yield
    broker.admin.config_set("maxclients", 10_000)


def allow_twenty_clients(broker: RedisBroker) -> None:
    broker.admin.config_set("maxclients", 20 + 1)  # the last one is `admin`
