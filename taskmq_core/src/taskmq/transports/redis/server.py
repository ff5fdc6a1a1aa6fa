"""Run a store's scripts, translate errors, and check the server on first use."""

from __future__ import annotations

import logging
import os
import re
import secrets
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec.msgpack import encode
from redis.client import PubSub
from redis.exceptions import NoPermissionError, NoScriptError, ResponseError

from taskmq.base.deadlines import anew, left, within
from taskmq.errors import SchemaMismatch, StoreFull, TransportError, TransportUnavailable

from .connections import DeadlineConnection
from .demotion import refusal_count
from .errors import FAILURES, denies_command, is_superseded, refuses_writes, translate
from .failover import open_link
from .links import Commands, ContextLink, ServerLink, StaleConnectionError
from .memory_info import MemoryInfo, parse_memory_info
from .options import Options
from .receipts import Receipt
from .replicas import Replicas
from .replication import ReplicaWait
from .sentinels import sentinels_of

if TYPE_CHECKING:
    from .scripts import Script

__all__ = ["SCHEMA", "WATCH_SCHEMA", "Command", "Server", "allows_scripting", "seconds_of"]

T = TypeVar("T")
Command = tuple[bytes | str, ...]

SCHEMA = 1
"""Version of the keyspace; field ``version`` of the key ``{namespace}:meta``."""
WATCH_SCHEMA = 1001
"""The version of a namespace that is used without scripts. Earlier releases refuse it."""
OLDEST = (6, 0)
VERSION = re.compile(rb"^redis_version:(\d+)\.(\d+)", re.MULTILINE)
TRIM_SHARE = 0.01
"""A client checks the memory each time that it has sent this share of ``maxmemory``."""
POLICY = re.compile(rb"^maxmemory_policy:(allkeys-\w+)", re.MULTILINE)
PROBES = (("EVALSHA", "0" * 40, "0"), ("EVAL", "return 1", "0"))
"""The store needs both commands, and a server can deny either."""
UNDECLARED_KEY_PROBE = """
if type(redis.pcall('EXISTS', KEYS[1])) == 'table' then return 1 end
return type(redis.pcall('EXISTS', ARGV[1])) == 'table' and 0 or 1
"""
"""Returns 0 on a server such as Dragonfly, whose scripts may use only the keys that they declare.
The store's scripts compute their keys."""
UNREPEATABLE = frozenset({"exchange", "write"})
"""Scripts whose second run would lease more jobs, or report a conflict with the first."""
ATTEMPTS_WHEN_FULL = 5
REPEATS_IN_FAILOVER = 2
"""The first repeat can come before the sentinels name the new primary."""

log = logging.getLogger("taskmq.redis")


@cache
def _script(name: str, *, has_receipt: bool) -> Script:
    from .scripts import script, script_with_receipt  # plain commands need none of the job model

    return script_with_receipt(name) if has_receipt else script(name)


def allows_scripting(options: Options) -> bool:
    """Ask the server whether this user may run Lua scripts, whatever ``options.lua`` says.

    Raises `TransportUnavailable` in an outage, and `TransportError` if the login is refused.

    >>> allows_scripting(parse("redis://localhost"))
    """
    server = Server(options)
    try:
        return server.allows_scripting()
    finally:
        server.close()


class Server:
    """The transport's only access to Redis."""

    def __init__(self, options: Options) -> None:
        self.options, self.where = options, options.where
        self.namespace = options.namespace
        self.max_batch = options.max_batch
        self.uses_tls = any(each.tls for each in (options, *options.alternates))
        self.prefix = options.prefix
        self._key = self.name("jobs")
        # A key that never exists. While a cluster migrates the slot, it refuses any script that
        # names a missing key. That is what we want: some of the other keys may have moved already.
        self._missing = self.name("none")
        self._link = open_link(options, self._key)
        self.sentinels = sentinels_of(options)
        self.replica_wait = ReplicaWait.unless_off(
            options.min_replicas, options.timeout, self.name("replicated")
        )
        self._consumer_link = ServerLink(options, is_consumer=True) if self.sentinels else None
        self._context = ContextLink(self._link)
        self._route: Commands = self._context if self.sentinels else self._link
        self.timeout = options.timeout
        self._token = secrets.token_hex(8)
        self._checked = False
        self.is_read_only = False
        """Whether the server has refused a write, and `require_writable` has not passed since."""
        self.memory_limit: int | None = None
        self.make_room: Callable[[int], bool] = lambda size: False
        """Frees memory for a write of this many bytes, and returns whether it deleted anything."""
        self.trim: Callable[[], None] = lambda: None
        """Frees memory if the server is near its limit."""
        self.evicts_at: int | None = None
        """`memory_limit`, if the server evicts keys there."""
        self._sent = self._failures = 0
        self._recovering = threading.local()
        self.mode = options.lua
        """Whether the store uses scripts; ``None`` until that is detected."""
        self._checking = threading.Lock()

    def as_consumer(self, action: Callable[[], T]) -> T:
        """Run ``action`` where a worker's leases are: on an old primary while that is drained."""
        link = self._consumer_link
        return action() if link is None else self._context.over(link, action)

    def submit(self, write: Callable[[ReplicaWait | None], T]) -> T:
        """Run ``write`` with `replica_wait`. If the primary is replaced before its replicas have
        confirmed, run it again on the new one. Raises `TransportError`."""
        for _ in range(REPEATS_IN_FAILOVER):
            try:
                return write(self.replica_wait)
            except TransportUnavailable as error:
                if not is_superseded(error):
                    raise
        return write(self.replica_wait)

    def submit_in_steps(self, write: Callable[[], T]) -> T:
        """`submit` for many writes, which wait together."""
        limit = left(self.timeout)

        def attempt(wait: ReplicaWait | None) -> T:
            if wait is None:
                return write()
            with anew(limit):
                self.session(wait.require)
                primary = self.session(wait.count)
            answer = write()
            with anew(limit):  # a large batch may have used up the deadline
                self.confirm(primary)
            return answer

        return self.submit(attempt)

    def replicated(self, write: Callable[[], T]) -> T:
        """Run ``write`` once, and wait for the replicas. A repeat could answer differently, so a
        failover meanwhile raises `TransportUnavailable`."""
        if (wait := self.replica_wait) is None:
            return write()
        limit = left(self.timeout)
        primary = self.session(lambda connection: connection.replicas or wait.count(connection))
        answer = write()
        with anew(limit):
            self.confirm(primary)
        return answer

    def confirm(self, primary: Replicas) -> None:
        """See `ReplicaWait.confirm`. Raises `TransportError`."""
        if (wait := self.replica_wait) is not None:
            self.session(lambda connection: wait.confirm(connection, primary))

    def name(self, key: str) -> str:
        """The full name of a key or channel."""
        return f"{self.prefix}{key}"

    def sender(self) -> str:
        """An id that marks this store's own messages. It differs in a forked child."""
        return f"{self._token}{os.getpid()}"

    def run(self, command: str, arguments: dict[str, Any]) -> Any:
        """Run a script: one round trip. Raises `TransportError`."""
        return self.send(command, encode(arguments))

    def command(
        self, name: str, values: Sequence[bytes | str], receipt: Receipt | None
    ) -> tuple[Script, Command]:
        """A script, and the command that runs it."""
        wanted = _script(name, has_receipt=receipt is not None)
        if receipt is None:
            return wanted, ("EVALSHA", wanted.sha, "2", self._key, self._missing, *values)
        keys = self._key, self._missing, self.prefix + receipt.name
        return wanted, ("EVALSHA", wanted.sha, "3", *keys, *values, receipt.tag)

    def send(
        self,
        command: str,
        *values: bytes | str,
        receipt: Receipt | None = None,
        wait: ReplicaWait | None = None,
    ) -> Any:
        """Run a script with already encoded arguments. Raises `TransportError`."""
        wanted, words = self.command(command, values, receipt)
        if not self._checked:
            self._check()
        try:
            if command == "write":
                self._route.verify()
            try:
                reply = self._evaluate(wanted, words, wait)
            except StaleConnectionError:
                self.note_failure()
                if command in UNREPEATABLE:
                    raise
                reply = self._evaluate(wanted, words, wait)
        except ResponseError as error:
            failure = self.translated(error)
            if isinstance(failure, StoreFull):
                again = partial(self.send, command, *values, receipt=receipt, wait=wait)
                return self.retry_with_room(failure, again, lambda: sum(map(len, values)))
            if not isinstance(failure, TransportUnavailable):
                self.check_version(self._version())  # a client without Lua may have come since
            raise failure from error
        except FAILURES as error:
            raise self.translated(error) from error
        if self.evicts_at is not None:
            self.note_sent(sum(map(len, values)))
        return reply

    def count_sent(self, size: int) -> bool:
        """Count written bytes, and return whether `note_sent` is due to trim."""
        if not self.evicts_at:
            return False
        self._sent += size
        return self._sent >= TRIM_SHARE * self.evicts_at

    def note_sent(self, size: int) -> None:
        """Trim after many bytes: a burst could cause evictions before the next maintenance."""
        if not self.count_sent(size) or vars(self._recovering):
            return
        self._sent, self._recovering.is_active = 0, True
        try:
            with suppress(TransportError):  # the write itself has succeeded
                self.trim()
        finally:
            del self._recovering.is_active

    def retry_with_room(
        self, failure: StoreFull, write: Callable[[], T], size: Callable[[], int]
    ) -> T:
        """Free memory and repeat a write that a full server has refused as a whole.

        ``size`` returns the bytes of the last attempt. Raises ``failure`` if nothing can be freed.
        """
        if vars(self._recovering):  # this write is itself a part of the recovery
            raise failure
        self._recovering.is_active = True
        try:
            for _ in range(ATTEMPTS_WHEN_FULL):
                if not self.make_room(size()):
                    break
                with suppress(StoreFull):
                    return write()
        finally:
            del self._recovering.is_active
        raise failure

    def memory(self) -> MemoryInfo | None:
        """The current figures; ``None`` if ``INFO`` is denied. Raises `TransportError`."""
        return self._note_memory(self._info())

    def _note_memory(self, info: bytes) -> MemoryInfo | None:
        memory = parse_memory_info(info)
        if memory is not None:
            self.memory_limit = memory.limit
            self.evicts_at = memory.limit if memory.evicts else None
        return memory

    def _evaluate(self, wanted: Script, words: Command, wait: ReplicaWait | None) -> Any:
        try:
            return self._route.call(*words, wait=wait)
        except NoScriptError:  # a new server, or one that has restarted
            return self._route.call("EVAL", wanted.source, *words[2:], wait=wait)

    def session(self, action: Callable[[DeadlineConnection], T]) -> T:
        """Lend one connection to ``action``, whose first round trip must be safe to repeat.

        Raises `TransportError`.
        """
        self._check()
        try:
            try:
                return self._route.session(action)
            except StaleConnectionError:
                self.note_failure()
                return self._route.session(action)
        except FAILURES as error:
            raise self.translated(error) from error

    def require_writable(self) -> None:
        """Raise `TransportError` unless the server accepts writes."""
        self.session(DeadlineConnection.require_primary)
        self.is_read_only = False

    def ask(self, command: str, key: str, *values: bytes | str) -> Any:
        """Send a plain command. Raises `TransportError`."""
        return self.call(command, self.name(key), *values)

    def call(self, *command: bytes | str, wait: ReplicaWait | None = None) -> Any:
        """Send a command with its keys as they are given. Raises `TransportError`."""
        self._check()
        try:
            return self._route.call(*command, wait=wait)
        except FAILURES as error:
            raise self.translated(error) from error

    def time(self) -> float:
        """The server's time. Raises `TransportError`."""
        return seconds_of(self.call("TIME"))

    def ask_pairs(self, key: str) -> list[tuple[bytes, bytes]]:
        """A whole hash. Raises `TransportError`."""
        answer = self.ask("HGETALL", key)
        if isinstance(answer, dict):  # RESP3
            return list(answer.items())
        return list(zip(answer[::2], answer[1::2], strict=True))

    def allows_scripting(self) -> bool:
        """Whether the server runs the store's scripts for this user. Raises `TransportError`."""
        for probe in PROBES:
            try:
                self._route.call(*probe)
            except NoScriptError:
                continue
            except FAILURES as error:
                failure = self.translated(error)
                is_temporary = isinstance(failure, (TransportUnavailable, StoreFull))
                if is_temporary or not denies_command(error):
                    raise failure from error
                return False
        return self._allows_undeclared_keys()

    def _allows_undeclared_keys(self) -> bool:
        try:
            answer = self._route.call("EVAL", UNDECLARED_KEY_PROBE, "1", self._key, self._missing)
        except NoPermissionError:  # for these keys: the first real call explains it
            return True
        except FAILURES as error:
            failure = self.translated(error)
            if isinstance(failure, (TransportUnavailable, StoreFull)):
                raise failure from error
            return False
        return bool(answer)

    @property
    def lua_enabled(self) -> bool:
        """Whether the store uses scripts. Connects if the URL does not say; an outage raises
        `TransportUnavailable` and selects no mode."""
        if self.mode is None:
            with within(self.timeout):
                self.mode = self._detect()
        return self.mode

    def _detect(self) -> bool:
        """A namespace keeps the mode of its first writer, so that all clients agree."""
        version = self._version()
        if version == b"%d" % WATCH_SCHEMA:
            return False
        is_allowed = self.allows_scripting()
        if version == b"%d" % SCHEMA and not is_allowed:
            raise self.other_mode()
        return is_allowed

    def check_version(self, version: bytes | None) -> None:
        """Raise `SchemaMismatch` for a namespace of the other mode or of a later release."""
        uses_scripts = self.mode is not False
        known = SCHEMA if uses_scripts else WATCH_SCHEMA
        if version is None or int(version) == known:
            return
        if int(version) == WATCH_SCHEMA:
            if self.mode is None:  # `lua_enabled` will follow the namespace
                return
            raise SchemaMismatch(
                f"{self.where}: namespace {self.namespace!r} is used without Lua scripts, and this "
                "client uses them. Set lua=off in its URL, or use another namespace"
            )
        if int(version) == SCHEMA:
            raise self.other_mode()
        raise SchemaMismatch(
            f"{self.where}: namespace {self.namespace!r} has version {int(version)}, this "
            f"taskmq knows {known}: it was used by a later version; upgrade taskmq here"
        )

    def other_mode(self) -> SchemaMismatch:
        """The error for a client without scripts in a namespace that needs them."""
        return SchemaMismatch(
            f"{self.where}: namespace {self.namespace!r} is used with Lua scripts, and this client "
            "has lua=off or may not run them. Allow scripting (+@scripting) and remove lua=off, "
            "or use another namespace"
        )

    def subscriber(self, protocol: int) -> DeadlineConnection:
        """A connection for a listener. Raises what the driver raises."""
        return self._link.subscriber(protocol)

    def pubsub(self, channel: bytes) -> PubSub:
        """A `PubSub` that has requested ``channel``. Raises what the driver raises."""
        return self._link.pubsub(channel)

    def live_server(self) -> Options | None:
        """`Link.live_server`, once the server is known to run the store's scripts."""
        return self._link.live_server() if self._checked and self.mode else None

    @property
    def epoch(self) -> int:
        """It changes whenever the store may have moved to another server."""
        return self._failures + refusal_count()

    def note_failure(self) -> None:
        self._failures += 1

    def translated(self, error: Exception) -> TransportError:
        """The taskmq error for a driver error. It also sets `is_read_only` and `epoch`."""
        self.note_failure()
        if refuses_writes(error):
            self.is_read_only = True
        return translate(error, self.where, self.namespace, lua=self.mode is not False)

    def close(self) -> None:
        self._link.close()
        if self._consumer_link is not None:
            self._consumer_link.close()

    def _check(self) -> None:
        if not self._checked:
            with within(self.timeout), self._checking:
                if not self._checked:
                    self._check_server()
                    self._checked = True

    def _version(self) -> bytes | None:
        try:
            version: bytes | None = self._route.call("HGET", self.name("meta"), "version")
        except FAILURES as error:
            raise self.translated(error) from error
        return version

    def _check_server(self) -> None:
        """Refuse a server that is too old, and a namespace in another format."""
        self.check_version(self._version())
        info = self._info()
        found = VERSION.search(info)
        if found and (int(found[1]), int(found[2])) < OLDEST:
            raise TransportError(
                f"{self.where} is Redis {found[1].decode()}.{found[2].decode()}; taskmq needs "
                f"{'.'.join(map(str, OLDEST))} or later"
            )
        self._note_memory(info)
        policy, limit = POLICY.search(info), self.memory_limit
        if policy and limit:
            log.error(
                "JOBS CAN BE LOST: %s has maxmemory-policy %s, so it deletes whole queues without "
                "notice when it reaches its maxmemory of %.0f MiB. Set maxmemory-policy to "
                "noeviction, or to volatile-lru if the server is also a cache",
                self.where,
                policy[1].decode(),
                limit / 2**20,
            )

    def _info(self) -> bytes:
        try:
            answer = self._route.call("INFO")
        except ResponseError:
            return b""  # not permitted: then nothing is known
        except FAILURES as error:
            raise self.translated(error) from error
        return answer if isinstance(answer, bytes) else b""


def seconds_of(time: Sequence[bytes]) -> float:
    """The reply to ``TIME``, in epoch seconds."""
    return int(time[0]) + int(time[1]) / 1_000_000
