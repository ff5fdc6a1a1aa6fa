"""Start child processes, and respawn those that crash or exit."""

from __future__ import annotations

import itertools
import logging
import selectors
import time
from collections.abc import Callable

from taskmq.base.clock import real_monotonic
from taskmq.errors import ConfigError

from .child_state import Channel, ChildState
from .control import Command
from .dispatcher import Dispatcher
from .forkserver_client import ChildExited, ForkServerClient, ForkServerLost, describe_exit

__all__ = ["RespawnBackoff", "Respawner"]

logger = logging.getLogger("taskmq.pools")

FIRST_DELAY, MAX_DELAY = 0.1, 5.0
MAX_DOUBLINGS = 16
"""Caps the exponent, which would overflow after many crashes."""


class RespawnBackoff:
    """Delays respawning by 0.1 s to 5 s while children crash before finishing a job.

    There is no delay after the first crash, or after a child that had finished a job.
    """

    MAX_STARTUP_FAILURES = 3
    """The pool gives up after this many consecutive crashes if no child ever became ready."""

    def __init__(self, monotonic: Callable[[], float] = real_monotonic) -> None:
        self.failures = 0
        self.until = 0.0
        self._monotonic = monotonic

    def failed(self, *, lived: bool) -> float:
        """Record a crash; return the seconds to wait before the next spawn."""
        self.failures = 1 if lived else self.failures + 1
        if self.failures < 2:
            return 0.0
        wait = min(MAX_DELAY, FIRST_DELAY * 2.0 ** min(self.failures - 2, MAX_DOUBLINGS))
        self.until = self._monotonic() + wait
        return wait

    def refused(self) -> float:
        """Record a failure to spawn; return the seconds to wait before the next attempt."""
        self.failures = max(1, self.failures)
        return self.failed(lived=False)

    def reset(self) -> None:
        """Clear the backoff after a success."""
        self.failures, self.until = 0, 0.0


class Respawner:
    """Keeps one child running for each slot. Callers hold the supervisor's lock.

    With ``overlap``, a replacement may start while the child that it replaces is still running.
    """

    def __init__(
        self,
        fork_server: ForkServerClient,
        children: dict[int, ChildState],
        dispatcher: Dispatcher,
        selector: selectors.BaseSelector,
        *,
        overlap: bool,
        renewals: int,
    ) -> None:
        self.fork_server = fork_server
        """It starts the new children."""
        self.fork_servers = [fork_server]
        """Also the earlier ones, as long as they have children."""
        self.crash_backoff = RespawnBackoff()
        # Separate, because every job that a healthy child finishes resets the crash backoff.
        self._resource_backoff = RespawnBackoff()
        self._children = children
        self._dispatcher = dispatcher
        self._selector = selector
        self._overlap = overlap
        self._renewals = renewals
        self._numbers = itertools.count(1)

    def adjust(self, slots: int) -> None:
        """Start or retire children until there is one for each slot."""
        missing = slots - self.active_count()
        if missing > 0 and time.monotonic() >= self.next_spawn_at():
            for index in self._free_indexes(slots)[:missing]:
                if not self._spawn(index):
                    break
        elif missing < 0:
            live = [child for child in self._children.values() if not child.retiring]
            for child in sorted(live, key=lambda c: len(c.outstanding))[:-missing]:
                self._dispatcher.retire(child)
            self._dispatcher.dispatch(slots)  # the deliveries that they had not started

    def use(self, fork_server: ForkServerClient) -> None:
        """Start all further children from this fork server."""
        self.fork_server = fork_server
        self.fork_servers.append(fork_server)
        self._selector.register(fork_server.socket, selectors.EVENT_READ, fork_server)
        self.close_unused()

    def close_unused(self) -> None:
        for server in self.fork_servers[:-1]:
            if not server.children:
                self.close(server)

    def close(self, fork_server: ForkServerClient) -> None:
        self.fork_servers.remove(fork_server)
        self._selector.unregister(fork_server.socket)
        fork_server.close()

    def kill(self, number: int) -> None:
        """Send SIGKILL to a child. Raises `ForkServerLost`."""
        for server in self.fork_servers:
            if number in server.children:
                server.kill(number)

    def record_crash(self, child: ChildState, exited: ChildExited, *, was_ready: bool) -> None:
        """Log an unexpected exit and back off. Raises `ConfigError` if no child can start."""
        job = next(iter(child.running), None)
        activity = f"while it ran job {job.delivery.job_id} of task {job.task}" if job else "idle"
        logger.error("child %d %s, %s", child.pid, describe_exit(exited.status), activity)
        wait = self.crash_backoff.failed(lived=bool(child.finished or child.kept))
        if wait:
            logger.warning("child processes keep crashing; starting the next in %.2f s", wait)
        if self.crash_backoff.failures >= RespawnBackoff.MAX_STARTUP_FAILURES and not was_ready:
            raise ConfigError(
                f"every child of the pool {describe_exit(exited.status)} at its start"
            )

    def active_count(self) -> int:
        return sum(not child.retiring for child in self._children.values())

    def next_spawn_at(self) -> float:
        return max(self.crash_backoff.until, self._resource_backoff.until)

    def _free_indexes(self, slots: int) -> list[int]:
        taken = {c.index for c in self._children.values() if not (c.retiring and self._overlap)}
        return [index for index in range(slots) if index not in taken]

    def _spawn(self, index: int) -> bool:
        try:
            channel = Channel(self.fork_server.prepare_child())
        except OSError as error:  # no file handles are left
            wait = self._resource_backoff.refused()
            logger.error("cannot start a child process: %s; retrying in %.2f s", error, wait)
            return False
        self._resource_backoff.reset()
        child = ChildState(next(self._numbers), channel, index)
        channel.send_command(Command.SET_INDEX, 0, index)
        try:
            self.fork_server.spawn(child.number, channel.child_fds(self._renewals))
        except ForkServerLost:
            channel.close()
            return False  # the supervisor sees its socket close
        self._children[child.number] = child
        self._selector.register(channel.socket, selectors.EVENT_READ, child)
        return True
