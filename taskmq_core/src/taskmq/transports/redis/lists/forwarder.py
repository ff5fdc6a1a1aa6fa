"""After a Sentinel failover, move the messages that reach only the old primary. See ADR 64.

Celery's producers push to the old primary until its demotion, which discards their messages. The
old lists also hold the backlog from before the failover. The new primary has that, so it stays.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from itertools import islice
from typing import Any

import redis

from taskmq.jobs.deliveries import MAX_BATCH_BYTES
from taskmq.transports.redis.connections import DeadlineConnection, checkout, new_pool
from taskmq.transports.redis.errors import FAILURES
from taskmq.transports.redis.links import UNREACHABLE, Commands, ServerLink
from taskmq.transports.redis.options import Address, Options
from taskmq.transports.redis.sentinels import Sentinels

from .keys import Watch

__all__ = ["start_forwarding"]

logger = logging.getLogger("taskmq.redis")

MAX_TIME = 60
"""Seconds after which it ends, if the sentinels cannot demote the old primary."""
POLL_INTERVAL = 0.05
RETRY_DELAY = 0.5
MAX_COMPARED = 10_000
"""The longest list on the new primary that is compared with the old one."""
MAX_PAGE = 100


def start_forwarding(options: Options, sentinels: Sentinels, watch: Watch, old: Address) -> None:
    """Forward the watched lists in a thread, until ``old`` is demoted. It does not raise."""
    arguments = options, sentinels, watch, old
    try:
        threading.Thread(target=_run, args=arguments, name="taskmq-failover", daemon=True).start()
    except RuntimeError as error:
        _warn(old, error)


def _run(options: Options, sentinels: Sentinels, watch: Watch, old: Address) -> None:
    """It never reconnects: an old primary that has restarted may have messages that have run."""
    direct = replace(options, service=None, addresses=(old,), timeout=MAX_TIME)  # it may be paused
    pool, ends_at = new_pool(direct, 2), time.monotonic() + MAX_TIME
    try:
        with closing(ServerLink(options)) as new:
            forwarder = _Forwarder(_OldPrimary(checkout(pool)), new, watch)
            forwarder.compare(f"{options.prefix}forwarder:")
            while time.monotonic() < ends_at and sentinels.has_replaced(old, is_consumer=False):
                forwarder.step()
    except FAILURES as error:
        if not isinstance(error, UNREACHABLE):  # which a demotion raises too
            _warn(old, error)
    finally:
        pool.disconnect()


def _warn(old: Address, error: Exception) -> None:
    logger.warning(
        "cannot move tasks from the old primary %s:%d; some may be lost: %s", *old, error
    )


class _OldPrimary:
    """Sends commands over one open connection, and fails instead of reconnecting."""

    def __init__(self, connection: DeadlineConnection) -> None:
        self._connection = connection

    def call(self, *command: bytes | str) -> Any:
        return self.pipeline([command])[0]

    def pipeline(self, commands: Sequence[tuple[bytes | str, ...]]) -> list[Any]:
        if not self._connection.is_established:
            raise redis.ConnectionError("the connection was closed")
        return self._connection.pipeline(commands) if commands else []


class _Forwarder:
    """Removes a message before it pushes it, so that only one of several workers moves it.

    Its methods raise the driver's errors.
    """

    def __init__(self, old: _OldPrimary, new: Commands, watch: Watch) -> None:
        self._old, self._new = old, new
        self._keys, self._placeholder_tag = watch.keys, watch.placeholder_tag
        self._with_backlog = self._existing(watch.keys)
        """The old lists that have not been empty yet. All messages in the others are new."""
        self._replicated: dict[str, set[int]] = {}
        """For the lists that this worker has compared: hashes of the new primary's messages."""

    def compare(self, lock_prefix: str) -> None:
        """Read the new primary's backlog. Only one worker of a fleet does that for each list."""
        for key in self._with_backlog:
            if not self._old.call("SET", lock_prefix + key, "", "NX", "EX", str(MAX_TIME)):
                continue
            if self._new.call("LLEN", key) <= MAX_COMPARED:
                self._replicated[key] = set(map(hash, _newest_first(self._new.call, key)))
            else:
                logger.warning(
                    "list %r is too long to compare after the failover: tasks that reach only the "
                    "old primary are lost. Pause writes before a failover",
                    key,
                )

    def step(self) -> None:
        for key in self._replicated.keys() & self._with_backlog:
            removals = [("LREM", key, "1", message) for message in self._unreplicated(key)]
            removed = zip(removals, self._old.pipeline(removals), strict=True)
            self._push(key, [command[-1] for command, count in removed if count])
        self._with_backlog = self._existing(self._with_backlog)
        emptied = [key for key in self._keys if key not in self._with_backlog]
        if not emptied:
            time.sleep(POLL_INTERVAL)
        # A blocking pop also gets the message that arrives just before the demotion.
        elif popped := self._old.call("BRPOP", *emptied, str(POLL_INTERVAL)):
            key, message = popped
            self._push(key, [message] if self._is_task(message) else [])

    def _unreplicated(self, key: str) -> list[bytes]:
        """A batch of the messages behind the backlog, oldest first."""
        messages, size = list[bytes](), 0
        for message in islice(_newest_first(self._old.call, key), MAX_COMPARED):
            if hash(message) in self._replicated[key] or size >= MAX_BATCH_BYTES:
                break
            if self._is_task(message):
                messages.append(message)
                size += len(message)
        return messages[::-1]

    def _is_task(self, message: bytes) -> bool:
        """A placeholder means nothing without its job, which is in the old primary's store."""
        return self._placeholder_tag is None or self._placeholder_tag not in message

    def _existing(self, keys: Sequence[str]) -> list[str]:
        lengths = self._old.pipeline([("LLEN", key) for key in keys])
        return [key for key, length in zip(keys, lengths, strict=True) if length]

    def _push(self, key: bytes | str, messages: Sequence[bytes]) -> None:
        """These are the only copies, so it tries for as long as the process lives."""
        has_warned = False
        while messages:
            try:
                self._new.call("LPUSH", key, *messages)
            except FAILURES as error:
                if not has_warned:
                    logger.warning("cannot move tasks to the new primary; retrying: %s", error)
                has_warned = True
                time.sleep(RETRY_DELAY)
            else:
                return


def _newest_first(call: Callable[..., Any], key: str) -> Iterator[bytes]:
    """A list's entries. Pushes during the read make some appear twice."""
    start, count = 0, 1
    while page := call("LRANGE", key, str(start), str(start + count - 1)):
        yield from page
        start += count
        count = min(4 * count, MAX_PAGE, 1 + MAX_BATCH_BYTES // max(1, *map(len, page)))
