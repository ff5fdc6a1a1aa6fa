"""Replace the redis-py connections to a primary that has become a replica. See ADR 50.

After a planned failover, the host name leads to the new primary, but the old one keeps its
connections. It refuses writes, and accepts reads, subscriptions and ``PUBLISH``. With Sentinel,
connections leave it earlier; see sentinels.py.
"""

from __future__ import annotations

import math
import select
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import redis
from redis.exceptions import ResponseError

from .errors import NotPrimaryError, denies_command, is_demotion
from .login_errors import ExplainsLoginErrors
from .replicas import Replicas
from .sentinels import CHECK_INTERVAL, Sentinels

__all__ = ["PROBE_INTERVAL", "FollowsPrimary", "follow_primary", "refusal_count"]

PROBE_INTERVAL = 10.0
"""Seconds between two tests of whether a connection's server accepts writes."""
MULTI = b"*1\r\n$5\r\nMULTI\r\n"

_refusals: Counter[str] = Counter()
"""By address, how often a replica has refused a command of this process."""


def refusal_count() -> int:
    """How often any replica has refused a command of this process."""
    return sum(list(_refusals.values())) if _refusals else 0


@dataclass(slots=True)
class _Request:
    """A borrower's first request, for as long as none of it can have taken effect."""

    packed: list[bytes]
    replies: int = 0


class FollowsPrimary(ExplainsLoginErrors):
    """Reconnects when a replica refuses a command, and repeats the request if that is safe.
    Otherwise, or if it is refused again, it raises `NotPrimaryError`."""

    probe_key: str | None = None
    """A key that never exists. Deleting it is the probe. ``None`` if that is denied."""
    sentinels: Sentinels | None = None
    is_consumer = False
    """Whether it stays on an old primary while that is drained."""
    is_polled = False
    """Whether an event loop holds its socket."""
    reply_limit: float | None = None
    """Seconds to wait for a reply, if a borrower wants less than the socket's timeout."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._forget_socket()
        super().__init__(*args, **kwargs)

    def _forget_socket(self) -> None:
        self.replicas: Replicas | None = None
        self._endpoint: str | None = None
        self._known_refusals, self._probe_at = 0, 0.0
        self._repeatable: _Request | None = None
        self._is_unused = self._sends_probe = self._awaits_probe = False
        self._is_watching = self._is_subscriber = self._listens_to_replica = False

    def disconnect(self, *args: Any, **kwargs: Any) -> None:
        self._forget_socket()
        super().disconnect(*args, **kwargs)

    def reopen(self) -> None:
        self.disconnect()
        self.connect()
        self._is_unused = False

    @property
    def endpoint(self) -> str:
        pieces = dict(self.repr_pieces())
        return str(pieces.get("path") or f"{self.host}:{self.port}")

    @property
    def is_outdated(self) -> bool:
        """Whether it probably leads to a replica. The owner of a subscription has to check this."""
        if self.is_superseded:
            return True
        if self._listens_to_replica:
            return time.monotonic() >= self._probe_at
        endpoint = self._endpoint
        return endpoint is not None and _refusals.get(endpoint, 0) != self._known_refusals

    @property
    def is_superseded(self) -> bool:
        """Whether the sentinels name another primary. It asks them if that is due."""
        if self.sentinels is None or self._endpoint is None:
            return False
        # The subscribers of event loops receive broadcasts, which go to the new primary at once.
        is_consumer = self.is_consumer or (self._is_subscriber and not self.is_polled)
        return self.sentinels.has_replaced((self.host, self.port), is_consumer=is_consumer)

    def is_being_replaced(self) -> bool:
        """`is_outdated`, or a failover has begun. It asks all sentinels."""
        if self.is_outdated:
            return True
        return self.sentinels is not None and self.sentinels.is_replacing((self.host, self.port))

    @property
    def checks_while_waiting(self) -> bool:
        """Whether a wait for a reply ends at `reply_limit`, or when the sentinels name another
        primary."""
        if self.sentinels is None and self.reply_limit is None:
            return False
        # redis-py 8 may need select.poll to wait, which eventlet removes.
        return not self._is_subscriber and hasattr(select, "poll")

    def reply_timeout(self) -> float:
        return float(self.reply_limit or self.socket_timeout or math.inf)

    def begin_use(self, *, may_probe: bool = True) -> None:
        """Declare that the next request depends on no earlier one, so another socket can serve it.

        A probe that is due travels with that request, and costs no round trip.
        """
        if self._is_subscriber:
            return
        if (_refusals or self.sentinels) and self.is_outdated:
            self.reopen()
        self._is_unused, self._is_watching = True, False
        is_due = self._endpoint is not None and time.monotonic() >= self._probe_at
        self._sends_probe = is_due and may_probe and self.probe_key is not None

    def require_primary(self, timeout: float | None = None) -> None:
        """Probe now. Raises the driver's error if the server accepts no writes."""
        if self.probe_key is None:
            return
        self._sends_probe, self._probe_at = False, time.monotonic() + PROBE_INTERVAL
        self.send_command("DEL", self.probe_key, check_health=False)
        if timeout is not None and not self.can_read(timeout):
            self.disconnect()
            raise TimeoutError("the server stopped responding")
        try:
            self.read_response()
        except ResponseError as error:
            if not denies_command(error):
                raise
            self.probe_key = None

    def send_command(self, *command: Any, **options: Any) -> None:
        if command[0] in ("SUBSCRIBE", "PSUBSCRIBE") and not self._is_subscriber:
            self._prepare_subscription()
        super().send_command(*command, **options)
        if command[0] == "WATCH":
            self._is_watching = True

    def send_commands(self, commands: Sequence[tuple[bytes | str, ...]]) -> None:
        """Start one round trip. `read_reply` reads each reply."""
        self.send_packed_command(self.pack_commands(commands))

    def read_reply(self) -> Any:
        return self.read_response(disable_decoding=True)

    def _prepare_subscription(self) -> None:
        """A subscriber cannot probe later, and the name may still lead to the old primary."""
        self._is_unused = self._sends_probe = False
        if _refusals and self.probe_key is not None:
            self.send_command("DEL", self.probe_key, check_health=False)
            self._listens_to_replica = self._read_probe() is not None
        self._is_subscriber = True

    def send_packed_command(self, command: Any, check_health: bool = True) -> None:
        request = _Request(command) if self._is_unused else None
        probes = self._sends_probe
        self._repeatable, self._is_unused, self._sends_probe = None, False, False
        if probes:
            self._probe_at = time.monotonic() + PROBE_INTERVAL
            command = [*self.pack_command("DEL", self.probe_key), *command]
        super().send_packed_command(command, check_health)  # it may connect, or send a PING
        self._repeatable, self._is_unused = request, False
        self._awaits_probe |= probes
        if self._endpoint is None:
            self._endpoint = self.endpoint
            self._known_refusals = _refusals[self._endpoint]
            self._probe_at = time.monotonic() + PROBE_INTERVAL

    def read_response(self, *args: Any, **kwargs: Any) -> Any:
        if self.checks_while_waiting and "timeout" not in kwargs:
            self._wait_for_reply()
        if self._awaits_probe:
            self._awaits_probe = False
            if refusal := self._read_probe():
                self._repeat_or_raise(refusal, self._repeatable)
            return self.read_response(*args, **kwargs)
        request, self._repeatable = self._repeatable, None
        try:
            reply = super().read_response(*args, **kwargs)
        except ResponseError as error:
            if not is_demotion(error):
                raise
            self._repeat_or_raise(error, request)
            return self.read_response(*args, **kwargs)
        if request is not None and _is_uncommitted(request, reply):
            request.replies += 1
            self._repeatable = request
        return reply

    def _wait_for_reply(self) -> None:
        """A primary that is frozen, or whose writes are paused, would never reply."""
        remaining = self.reply_timeout()
        deadline = time.monotonic() + remaining
        try:
            while not self.can_read(timeout=min(CHECK_INTERVAL, remaining)):
                if self.is_superseded:
                    raise redis.ConnectionError("the sentinels name another primary")
                if (remaining := deadline - time.monotonic()) <= 0:
                    raise redis.TimeoutError("Timeout reading from socket")
        except BaseException:
            self.disconnect()  # the reply may still arrive
            raise

    def _read_probe(self) -> ResponseError | None:
        """A replica's refusal, if that is the reply."""
        try:
            super().read_response()
        except ResponseError as error:
            if is_demotion(error):
                return error
            if denies_command(error):
                self.probe_key = None
        return None

    def _repeat_or_raise(self, refusal: ResponseError, request: _Request | None) -> None:
        if self._endpoint is not None:
            _refusals[self._endpoint] += 1
        if self._is_watching:
            # redis-py would take a connection error for a conflict, and retry without a pause.
            raise refusal
        if request is None:
            self.disconnect()
            raise NotPrimaryError(
                "the server is a replica: a failover is under way, or the URL does not name the "
                f"primary ({refusal})"
            ) from refusal
        self.reopen()
        self.send_packed_command(request.packed, check_health=False)
        for _ in range(request.replies):
            self.read_response()


def _is_uncommitted(request: _Request, reply: Any) -> bool:
    if request.replies:
        return reply in (b"QUEUED", "QUEUED")
    return request.packed[0][: len(MULTI)] == MULTI


class _Pooled(FollowsPrimary):
    is_monitored = False
    """Another connection probes this address, so this one starts only after a refusal."""

    def connect(self, *args: Any, **kwargs: Any) -> None:
        """A pool calls this whenever it lends the connection."""
        super().connect(*args, **kwargs)
        self.begin_use(may_probe=not self.is_monitored or bool(_refusals))


def follow_primary(
    pool: Any, probe_key: str, *, is_polled: bool = False, sentinels: Sentinels | None = None
) -> None:
    """Add `FollowsPrimary` to the connections of an unused redis-py pool.

    ``is_polled``: an event loop holds their sockets, so they must not reconnect by themselves.
    With ``sentinels`` they need no probe.
    """
    base = pool.connection_class
    if not issubclass(base, FollowsPrimary):
        mixin = FollowsPrimary if is_polled else _Pooled
        fields = {"is_polled": is_polled, "sentinels": sentinels}
        probe = {"probe_key": probe_key if sentinels is None else None}
        pool.connection_class = type(base.__name__, (mixin, base), fields | probe)
