"""Track the primary that Redis Sentinel names. See ADR 64.

After a planned failover, the old primary accepts writes for about ten seconds, and then discards
them. So each connection compares its server with the sentinels' answer before it is used. Producers
move at once. Consumers stay a little longer, and take the jobs that reached only the old primary.
"""

from __future__ import annotations

import logging
import math
import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

from redis import Redis, ResponseError
from redis import TimeoutError as RedisTimeoutError
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import MasterNotFoundError

from taskmq.base.deadlines import left
from taskmq.base.drivers.redis_tls import verified

from .errors import FAILURES
from .login_errors import explain
from .options import Address, Options

__all__ = ["CHECK_INTERVAL", "Sentinels", "sentinels_for", "sentinels_of"]

CHECK_INTERVAL = 0.25
"""Seconds for which an answer is trusted."""
CHECK_TIMEOUT = 0.5
CHECK_BACKOFF = 5.0
"""Seconds between checks while no sentinel answers."""
DRAIN_TIME = 1.0
"""Seconds for which consumers stay after a failover, and after each job that arrives later."""
MAX_DRAIN_TIME = 15.0
"""The sentinels have demoted the old primary by then, unless they cannot reach it."""
SILENT_BACKOFF = 30.0
"""Seconds for which `Sentinels.is_replacing` skips a sentinel that has not answered."""
MAX_ANSWER_AGE = 5.0
"""After a longer gap between answers the failover may be long past, so nobody stays."""

log = logging.getLogger("taskmq.redis")


class _Answer(NamedTuple):
    primary: Address
    epoch: int
    """It rises with each failover, so a sentinel that has missed one reports a lower value."""


class Sentinels:
    """The sentinels of one service. All connections of a process share one instance.

    It has no thread: the connection that finds the answer too old asks again.
    """

    def __init__(
        self, service: str, addresses: Sequence[Address], settings: Mapping[str, Any], peers: int
    ) -> None:
        self.service = service
        self._addresses, self._peers = list(addresses), peers
        self._settings = verified(settings) if settings.get("ssl") else settings
        self._primary: Address | None = None
        self._previous: Address | None = None
        self._asked_at = self._check_at = self._changed_at = self._drain_until = -math.inf
        self._failures = self._epoch = 0
        self._was_empty = False
        self.replica_count = 0
        """How many replicas they knew of when last asked, including dead ones."""
        self._silent_until: dict[Address, float] = {}
        self.reset_after_fork()

    def reset_after_fork(self) -> None:
        self._lock = threading.Lock()
        self._client: tuple[Address, Redis] | None = None
        self._polled: dict[Address, Redis] = {}
        self.on_failover: set[Callable[[Address], None]] = set()
        """Each gets the old primary. It must neither block nor raise."""

    def discover(self, timeout: float) -> Address:
        """The primary. Without a recent answer, ask the sentinels in turn, each for its share of
        ``timeout``. Raises the driver's ``MasterNotFoundError``."""
        if self._primary is not None and time.monotonic() - self._asked_at < CHECK_INTERVAL:
            return self._primary
        addresses, reason = self._addresses, ""
        for address in addresses:
            asked_at = time.monotonic()
            client = self._connect(address, timeout / len(addresses))
            try:
                with closing(client):
                    answer = self._ask(client)
            except FAILURES as error:
                reason = f" (last error: {explain(error, is_sentinel=True)})"
                continue
            if answer is not None:
                self._addresses = sorted(addresses, key=lambda each: each != address)
                self._record(answer, asked_at)
                return answer.primary
        raise MasterNotFoundError(f"no reachable sentinel reports a master{reason}")

    def has_replaced(self, server: Address, *, is_consumer: bool) -> bool:
        """Whether a connection has to leave this server. It does not raise: while no sentinel
        answers, connections stay where they are."""
        if time.monotonic() >= self._check_at:
            self._check_once()
        if self._primary in (None, server):
            return False
        return not (is_consumer and server == self.draining)

    def is_replacing(self, server: Address) -> bool:
        """Whether a failover of this server has begun. It asks every sentinel, because only the
        leader knows of one until the replica is promoted. It does not raise."""
        for address in self._addresses:
            if time.monotonic() < self._silent_until.get(address, 0):
                continue
            client = self._polled.get(address) or self._polled.setdefault(
                address, self._connect(address, CHECK_TIMEOUT)
            )
            try:
                if self._reports_failover(client, server):
                    return True
            except RedisTimeoutError:
                self._silent_until[address] = time.monotonic() + SILENT_BACKOFF
            except FAILURES:
                continue
        return False

    def _reports_failover(self, client: Redis, server: Address) -> bool:
        if (state := self._state(client)) is None:
            return False
        listed = state["ip"], int(state["port"])
        if (self._named_by(client) or listed) != server:
            return int(state.get("config-epoch", 0)) >= self._epoch or listed == server
        return listed == server and "failover_in_progress" in state["flags"]

    @property
    def draining(self) -> Address | None:
        """The old primary, for as long as consumers stay on it."""
        return self._previous if time.monotonic() < self._drain_until else None

    @property
    def replaced(self) -> Address | None:
        """The old primary, for as long as it may not have been demoted."""
        return self._previous if time.monotonic() < self._changed_at + MAX_DRAIN_TIME else None

    def note_fetch(self, count: int, limit: int) -> None:
        """A consumer has asked for ``limit`` jobs, and has got ``count``.

        Jobs in a queue that was empty show that a producer still uses the old primary, as Celery's
        do until its demotion. A backlog is no reason to stay: the new primary has it.
        """
        if count and self._was_empty and self.draining is not None:
            until = time.monotonic() + DRAIN_TIME
            self._drain_until = min(until, self._changed_at + MAX_DRAIN_TIME)
        self._was_empty = count < limit

    def close(self) -> None:
        """Close the connections that are not in use. The next check opens another."""
        for client in list(self._polled.values()):
            client.connection_pool.disconnect(inuse_connections=False)
        lock = self._lock
        if lock.acquire(blocking=False):
            try:
                self._close_client()
            finally:
                lock.release()

    def _check_once(self) -> None:
        """Other threads wait only if their answer is much too old, and the last check worked."""
        lock, is_recent = self._lock, time.monotonic() - self._asked_at < 2 * CHECK_INTERVAL
        if lock.acquire(timeout=0 if is_recent or self._failures else left(CHECK_TIMEOUT)):
            try:
                if time.monotonic() >= self._check_at:
                    self._check()
            finally:
                lock.release()

    def _check(self) -> None:
        """Ask one sentinel. If it fails, the next check asks another."""
        asked_at, address = time.monotonic(), self._addresses[0]
        if self._client is None or self._client[0] != address:
            self._close_client()
            self._client = address, self._connect(address, CHECK_TIMEOUT)
        client = self._client[1]
        with suppress(*FAILURES):
            answer = None if self._primary is None else _Answer(self._primary, self._epoch)
            if answer is None or self._named_by(client) != answer.primary:
                answer = self._ask(client)
            if answer is not None:
                self._record(answer, asked_at)
                return
        self._close_client()
        self._addresses = sorted(self._addresses, key=lambda each: each == address)
        self._failures += 1
        if self._failures >= len(self._addresses):
            self._check_at = time.monotonic() + CHECK_BACKOFF

    def _record(self, answer: _Answer, asked_at: float) -> None:
        if asked_at < self._asked_at:  # another thread has a newer answer
            return
        now, previous, primary = time.monotonic(), self._primary, answer.primary
        is_stale, self._epoch = answer.epoch < self._epoch, answer.epoch
        is_recent = asked_at - self._asked_at < MAX_ANSWER_AGE
        replaced = None if previous == primary else previous
        if replaced is not None:
            log.info("the sentinels name %s:%d as the primary of %r", *primary, self.service)
            self._previous, self._changed_at = replaced, now
            self._drain_until = now + DRAIN_TIME if is_recent else -math.inf
        self._primary, self._asked_at, self._failures = primary, asked_at, 0
        self._check_at = now + CHECK_INTERVAL
        if replaced is not None and is_recent and not is_stale:
            for callback in self.on_failover.copy():  # other threads change it
                callback(replaced)

    def _ask(self, client: Redis) -> _Answer | None:
        """The primary, unless this sentinel says that it is down, or knows too few peers."""
        state = self._state(client)
        if not state or state["num-other-sentinels"] < self._peers:
            return None
        listed = state["ip"], int(state["port"])
        # The sentinel that leads a failover lists the old primary until all replicas have moved.
        named = self._named_by(client) or listed
        is_down = not state["is_master"] or state["is_sdown"] or state["is_odown"]
        if is_down and named == listed:
            return None
        return _Answer(named, int(state.get("config-epoch", 0)))

    def _state(self, client: Redis) -> dict[str, Any] | None:
        masters: Any = client.sentinel_masters()
        state: dict[str, Any] | None = masters.get(self.service)
        if state is not None:
            self.replica_count = int(state.get("num-slaves", 0))
        return state

    def _named_by(self, client: Redis) -> Address | None:
        command = "SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.service
        try:
            reply = client.execute_command(*command)
        except ResponseError:  # an ACL may allow only what redis-py sends
            return None
        if not reply:
            return None
        host, port = reply
        return host.decode() if isinstance(host, bytes) else host, int(port)

    def _connect(self, address: Address, timeout: float) -> Redis:
        own = {"socket_connect_timeout": timeout, "socket_timeout": timeout}
        return Redis(*address, **{**self._settings, **own, "retry": Retry(NoBackoff(), 0)})

    def _close_client(self) -> None:
        if self._client is not None:
            self._client[1].connection_pool.disconnect()
            self._client = None


_shared: dict[tuple[object, ...], Sentinels] = {}


def _reset_after_fork() -> None:
    for each in _shared.values():
        each.reset_after_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)


def sentinels_for(
    service: str, addresses: Sequence[Address], settings: Mapping[str, Any], peers: int
) -> Sentinels:
    """This process's instance. ``settings`` are redis-py's arguments for a sentinel, and ``peers``
    is its ``min_other_sentinels``."""
    login = frozenset(
        (name, repr(value))
        for name, value in settings.items()
        if value is not None and not name.startswith(("socket_", "retry"))
    )
    key = service, frozenset(addresses), login, peers
    return _shared.get(key) or _shared.setdefault(
        key, Sentinels(service, addresses, settings, peers)
    )


def sentinels_of(options: Options) -> Sentinels | None:
    """`sentinels_for` a store; ``None`` if it has none."""
    if options.service is None:
        return None
    login = {"username": options.sentinel_username, "password": options.sentinel_password}
    settings = login | options.sentinel_driver
    return sentinels_for(options.service, options.addresses, settings, options.min_other_sentinels)
