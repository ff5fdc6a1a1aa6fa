"""The RESP3 connection of a `ListWatcher`: pushed messages, list tracking and the watch lock.

The lock lets one idle worker listen for jobs while the others stand by (ADR 42).

Workers with the same queues form a group. The holder of the group's lock listens. When it takes a
job, or has no room for one, it deletes the lock and pushes a token, which unblocks the worker that
has waited longest in ``BLPOP``. That worker takes the lock, subscribes, and checks the queues. A
worker whose jobs are short keeps the lock for a `TURN`, as long as it has a free slot.

Tokens are only hints. The lock expires unless it is renewed, and each ``BLPOP`` times out and is
followed by an attempt to take it. So a worker that is killed or frozen is replaced within seconds.
"""

from __future__ import annotations

import hashlib
import math
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

from redis.exceptions import ResponseError

from taskmq.errors import TransportError
from taskmq.jobs.ids import random_fraction
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.errors import NotPrimaryError, denies_command
from taskmq.transports.redis.server import Server

from .keys import Watch

__all__ = ["DRAIN_INTERVAL", "StoreKeys", "Subscription", "Waiter", "WatchLock"]

DRAIN_INTERVAL = 0.5
"""Seconds between socket reads while no thread waits, and between checks for close."""
BUSY_CHECK = 0.01
"""The same for a worker in a group that is still subscribed."""
MAX_BUSY = 0.1
"""Seconds for which a worker that does not wait may keep the lock."""
TURN = 0.1
"""Seconds in which a worker may take several short jobs before it passes the lock on."""
LEASE_CHECK = 0.25
"""Seconds after which a new listener reads when the first lease ends."""
Command = tuple[str, ...]
MIN_GROUP = 3
"""In a smaller group, passing the lock on costs more than waking every worker."""
LOCK_TTL, RENEW_INTERVAL = 2.0, 1.0
MIN_BLOCK, MAX_BLOCK, BLOCK_PER_WORKER = 1.0, 10.0, 0.5
"""Seconds in one ``BLPOP``. They grow with the group, so that some worker tries the lock about
twice a second."""
TOKEN_TTL = 3600
LONG_ABSENCE = 60.0
"""Seconds after which a worker tries the lock before it blocks, as the token may have expired."""
SUSPENSION = 30.0
"""Seconds for which a worker listens without the lock after an error."""
POLLS_PER_BLOCK, WORKERS_PER_POLL_SECOND = 6, 12
"""A ``BLPOP`` lasts this many polling intervals, and a group needs this many workers for each
second of the interval. An idle worker then sends less than one command per interval."""


class StoreKeys(NamedTuple):
    """The sorted sets that show whether some queues have stored jobs."""

    ready: Sequence[str]
    delayed: Sequence[str]
    leased: Sequence[str]
    """The scores of these two are the times at which jobs become ready."""

    @classmethod
    def of(cls, server: Server, queues: Sequence[str], *, uses_lua: bool) -> StoreKeys:
        prefix = server.name("" if uses_lua else "tx:")
        return cls(*([f"{prefix}{index}:{queue}" for queue in queues] for index in cls._fields))


class WatchLock:
    """One worker's view of its group's lock, and the commands that change the lock.

    ``subjects`` are the lists and channels that the worker listens to.
    """

    def __init__(
        self, server: Server, subjects: Sequence[str], poll_interval: float | None
    ) -> None:
        group = hashlib.sha256("\n".join(sorted(subjects)).encode()).hexdigest()[:16]
        self.channel = server.name(f"watchers:{group}")
        """Every worker of the group subscribes to it, and publishes to it when it joins."""
        self.key, self.tokens = server.name(f"watcher:{group}"), server.name(f"handover:{group}")
        self.owner = secrets.token_hex(8)
        self.is_held = False
        self.size = 0
        """The number of workers in the group; 0 until this one has joined."""
        self._poll_interval = poll_interval or 0.0
        self._min_size = max(MIN_GROUP, WORKERS_PER_POLL_SECOND * self._poll_interval)
        self._sent_at = self._taken_at = self._suspended_until = -math.inf

    @property
    def is_in_use(self) -> bool:
        """If not, this worker listens whenever it is idle."""
        return self.size >= self._min_size

    @property
    def is_on_standby(self) -> bool:
        """Whether another worker watches the queues for this one."""
        return self.is_in_use and not self.is_held

    @property
    def may_join(self) -> bool:
        return not self.size and time.monotonic() >= self._suspended_until

    @property
    def age(self) -> float:
        """Seconds since the lock was last requested or renewed."""
        return time.monotonic() - self._sent_at

    def suspend(self, *, forever: bool) -> None:
        """Leave the group. A lock that was held expires."""
        self.size, self.is_held, self._sent_at = 0, False, -math.inf
        self._suspended_until = math.inf if forever else time.monotonic() + SUSPENSION

    def block_seconds(self) -> float:
        """How long to wait for a token; 0 if the lock has to be tried at once."""
        seconds = min(MAX_BLOCK, max(MIN_BLOCK, BLOCK_PER_WORKER * self.size))
        seconds *= 0.5 + random_fraction() / 2
        seconds = max(seconds, POLLS_PER_BLOCK * self._poll_interval)
        return 0.0 if self.age > LONG_ABSENCE else seconds

    def join(self) -> list[Command]:
        """The message is empty if this worker has been in the group before."""
        is_new = self._suspended_until == -math.inf
        return [
            ("SUBSCRIBE", self.channel),
            ("PUBLISH", self.channel, self.owner if is_new else ""),
        ]

    def acquire(self, seconds: float) -> list[Command]:
        take = ("SET", self.key, self.owner, "NX", "PX", f"{LOCK_TTL * 1000:.0f}")
        if seconds:
            return [("BLPOP", self.tokens, f"{seconds:.3f}"), take]
        # A spare token does no harm, and shows whether the server would refuse a handover.
        return [*self._push_token(), take]

    def renew(self) -> list[Command]:
        return [("PEXPIRE", self.key, f"{LOCK_TTL * 1000:.0f}")]

    def release(self) -> list[Command]:
        """Give up the lock. Empty if it is not held. See also watch_lock.lua."""
        was_held, self.is_held = self.is_held and self.age < LOCK_TTL, False
        return [("DEL", self.key), *self._push_token()] if was_held else []

    def jobs_left_in_turn(self, idle_slots: int) -> int:
        """How many jobs in one exchange make the worker pass the lock on."""
        return max(1, idle_slots) if time.monotonic() < self._taken_at + TURN else 1

    def script_argument(self, count: int) -> tuple[str, str, str, int, int] | None:
        """What watch_lock.lua needs to release the lock after ``count`` jobs, if it is held."""
        return (self.key, self.tokens, self.owner, TOKEN_TTL, count) if self.is_held else None

    def _push_token(self) -> list[Command]:
        return [("LPUSH", self.tokens, ""), ("EXPIRE", self.tokens, str(TOKEN_TTL))]

    def record_attempt(self, *, is_held: bool) -> None:
        """Record the outcome of `acquire`."""
        self._sent_at = self._taken_at = time.monotonic()
        self.is_held = is_held

    def record_renewal(self, *, is_held: bool) -> None:
        """Record the outcome of `renew`. Another thread may have released the lock meanwhile."""
        self._sent_at = time.monotonic()
        if not is_held:
            self.is_held = False


class Waiter(Protocol):
    """The worker's side of a `Subscription`."""

    lock: WatchLock
    store_keys: StoreKeys | None
    """Set once the worker may join its group."""
    is_closed: bool

    def wait_until_armed(self, seconds: float) -> bool:
        """Whether the worker waits for a signal, or starts to within this time."""

    def busy_seconds(self) -> float:
        """How long the worker has not been waiting."""

    def wake(self) -> None: ...

    def wake_for_store(self) -> None:
        """Like `wake`, when the store may have changed."""


class _ClosedError(Exception):
    """The watcher was closed while a reply was outstanding."""


class Subscription:
    """Serves a connection that is subscribed to the channels of ``watch``, until it fails."""

    def __init__(
        self, server: Server, connection: DeadlineConnection, watch: Watch, waiter: Waiter
    ) -> None:
        self._server, self._connection, self._watch = server, connection, watch
        self._waiter, self._lock = waiter, waiter.lock
        self._is_subscribed = True
        self._has_stood_by = False  # if so, it may have missed jobs and deadlines
        self._read_at = 0.0
        self._due_at = math.inf  # the next deadline that was found when this worker took over
        self._leases_read_at = math.inf  # when to look for the end of a lease
        self._has_new_member = self._has_probed_last = False

    def run(self) -> None:
        """Returns when the watcher is closed. Raises what the driver raises."""
        try:
            while not self._waiter.is_closed:
                self._step()
            self._release()
        except _ClosedError:
            pass

    def _step(self) -> None:
        lock = self._lock
        may_have_to_leave = lock.is_in_use and self._is_subscribed
        is_armed = self._waiter.wait_until_armed(
            BUSY_CHECK if may_have_to_leave else DRAIN_INTERVAL
        )
        if self._connection.is_outdated:
            raise NotPrimaryError("the server has become a replica")
        self._drain()
        self._update_group()
        if lock.is_held and (not lock.is_in_use or self._waiter.busy_seconds() > MAX_BUSY):
            self._release()
        elif lock.is_held and lock.age >= RENEW_INTERVAL:
            self._renew()
        elif lock.is_on_standby and is_armed:
            self._stand_by()
        elif lock.is_on_standby:
            self._send(self._unsubscribe())
        elif self._has_stood_by or not self._is_subscribed:
            self._take_over()
        elif is_armed:
            self._listen()

    # -- the group ---------------------------------------------------------------------------

    def _update_group(self) -> None:
        lock = self._lock
        if self._waiter.store_keys is not None and lock.may_join:
            self._ask_and_count(lock.join())
        elif self._has_new_member:
            self._has_new_member = False
            self._ask_and_count([])

    def _stand_by(self) -> None:
        lock, seconds = self._lock, self._lock.block_seconds()
        replies = self._ask_and_count([*self._unsubscribe(), *lock.acquire(seconds)], seconds)
        lock.record_attempt(is_held=b"OK" in replies)
        if self._waiter.busy_seconds():  # it has filled up or is stopping since it blocked
            self._release()

    def _take_over(self) -> None:
        """Subscribe, and look for what has arrived since the previous watcher's last exchange.

        Most turns end before a lease can, so the leases are read later."""
        keys = self._waiter.store_keys or StoreKeys((), (), ())
        self._is_subscribed, self._has_stood_by = True, False
        self._read_at = time.monotonic() + self._watch.check_interval
        commands: list[Command] = [("SUBSCRIBE", *self._watch.channels)]
        commands += *_read_first(keys.delayed), ("EXISTS", *self._watch.keys, *keys.ready)
        *heads, has_work = self._ask(commands, _is_number)
        if has_work:
            self._waiter.wake_for_store()
        self._due_at, self._leases_read_at = _lowest_score(heads), time.monotonic() + LEASE_CHECK

    def _first_lease_end(self) -> float:
        """On another connection: this one would track the keys, and wake for every settlement."""
        keys = self._waiter.store_keys
        if keys is None:
            return math.inf
        try:
            heads = self._server.session(lambda other: other.pipeline(_read_first(keys.leased)))
        except TransportError:
            return 0.0  # the worker's exchange finds the deadline, or reports the error
        return _lowest_score(heads)

    def _renew(self) -> None:
        """Another worker may have the lock, if this process was frozen or the server lost it.

        The owner is read on another connection, since this one would track the key. If the lock
        changes hands between the two commands, the next renewal notices."""
        lock = self._lock
        is_owner = False
        with suppress(TransportError):  # the lock expires
            is_owner = self._server.call("GET", lock.key) == lock.owner.encode()
        lock.record_renewal(is_held=is_owner and self._ask_and_count(lock.renew())[0] == 1)

    def _release(self) -> None:
        commands = self._lock.release()
        if commands:
            self._ask_and_count(commands)

    def _ask_and_count(self, commands: Sequence[Command], seconds: float = 0.0) -> list[Any]:
        """Like `_ask`. A count of the group marks the last reply, and updates the group's size."""
        lock, channel = self._lock, self._lock.channel.encode()
        *replies, (_, size) = self._ask(
            [*commands, ("PUBSUB", "NUMSUB", lock.channel)],
            lambda reply: isinstance(reply, list) and reply[:1] == [channel],
            seconds,
        )
        self._has_stood_by = self._has_stood_by or lock.is_on_standby
        lock.size = max(1, size)
        return replies

    def _unsubscribe(self) -> list[Command]:
        was_subscribed, self._is_subscribed = self._is_subscribed, False
        return [("UNSUBSCRIBE", *self._watch.channels)] if was_subscribed else []

    # -- listening ---------------------------------------------------------------------------

    def _listen(self) -> None:
        """The server reports one change for each read, so the lists are read again after it."""
        if time.monotonic() >= self._read_at:
            was_silent = self._read_at > 0
            self._read_at = time.monotonic() + self._watch.check_interval
            self._check(was_silent=was_silent)
            return
        if time.monotonic() >= self._leases_read_at:
            self._leases_read_at = math.inf
            self._due_at = min(self._due_at, self._first_lease_end())
        seconds = min(DRAIN_INTERVAL, self._due_at - time.time())
        if seconds <= 0:
            self._due_at = math.inf
            self._waiter.wake_for_store()
        elif self._connection.can_read(timeout=seconds):
            self._read(is_waiting=True)  # a further read would compete with the woken thread

    def _check(self, *, was_silent: bool) -> None:
        """A polling interval leaves room for one command, so probe and read then take turns."""
        keys = self._watch.keys
        takes_turns = bool(keys and self._watch.poll_interval)
        probes = not keys or (was_silent and not (takes_turns and self._has_probed_last))
        self._has_probed_last = probes
        if probes:
            self._probe()
        if keys and not (probes and takes_turns) and self._ask([("EXISTS", *keys)], _is_number)[-1]:
            self._waiter.wake()

    def _probe(self) -> None:
        """Test that the server answers, and that it accepts writes."""
        key = self._connection.probe_key
        try:
            self._ask([("PING",) if key is None else ("DEL", key)], lambda reply: True)
        except ResponseError as error:
            if denies_command(error):
                self._connection.probe_key = None
            else:
                self._server.translated(error)
                self._waiter.wake()  # the worker's exchange reports it

    def _drain(self) -> None:
        """A list that changed before the wait did so by the worker's own pop, or the next read
        finds the change."""
        while self._connection.can_read(timeout=0):
            self._read(is_waiting=False)

    def _read(self, *, is_waiting: bool) -> Any:
        """Return the next reply, or handle a pushed message and return ``None``."""
        reply = self._connection.read_response(push_request=True)
        kind = reply[0] if isinstance(reply, list) and reply else None
        if reply is None or kind == b"invalidate":  # redis-py 5.1+ gives None, as for a nil reply
            self._read_at = 0.0
            if is_waiting:
                self._waiter.wake()
        elif kind == b"message":
            self._handle_message(reply[1].decode(), reply[2].decode(errors="replace"))
        elif kind not in (b"subscribe", b"unsubscribe"):
            return reply
        return None

    def _handle_message(self, channel: str, sender: str) -> None:
        if channel != self._lock.channel:
            if sender != self._server.sender() and not self._lock.is_on_standby:
                self._waiter.wake_for_store()
        elif sender != self._lock.owner:
            self._has_new_member = True
            if sender:  # a new worker: an idle one reads the registry only after a signal
                self._waiter.wake()

    # -- commands ----------------------------------------------------------------------------

    def _send(self, commands: Sequence[Command]) -> None:
        if commands:
            self._connection.send_packed_command(self._connection.pack_commands(commands))

    def _ask(
        self, commands: Sequence[Command], is_last: Callable[[Any], bool], seconds: float = 0.0
    ) -> list[Any]:
        """Send commands that block for up to ``seconds``; return the replies that are not nil."""
        self._send(commands)
        reply_by = time.monotonic() + seconds + self._server.timeout
        replies: list[Any] = []
        while not (replies and is_last(replies[-1])):
            if self._connection.can_read(timeout=DRAIN_INTERVAL):
                reply = self._read(is_waiting=False)
                replies += [] if reply is None else [reply]
            elif self._waiter.is_closed:
                raise _ClosedError
            elif self._connection.is_superseded:
                raise NotPrimaryError("the sentinels name another primary")
            elif time.monotonic() > reply_by:
                raise TimeoutError("the server stopped responding")
        return replies


def _read_first(keys: Sequence[str]) -> list[Command]:
    return [("ZRANGE", key, "0", "0", "WITHSCORES") for key in keys]


def _lowest_score(heads: Sequence[Any]) -> float:
    """Of the replies to `_read_first`, in either protocol."""
    scores = [head[-1] if isinstance(head[0], bytes) else head[0][-1] for head in heads if head]
    return min(map(float, scores), default=math.inf)


def _is_number(reply: Any) -> bool:
    return isinstance(reply, int)
