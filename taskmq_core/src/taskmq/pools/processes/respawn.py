"""Start child processes, and respawn those that crash or exit."""

from __future__ import annotations

import itertools
import logging
import selectors
import time

from taskmq.errors import ConfigError

from .channel import Channel
from .child_state import ChildState
from .control import Command
from .dispatcher import Dispatcher
from .forkserver_client import (
    ChildExited,
    ForkServerClient,
    ForkServerLost,
    describe_exit,
)
from .respawn_backoff import RespawnBackoff

__all__ = ["Respawner"]

logger = logging.getLogger("taskmq.pools")


class Respawner:
    """Keeps ``slots`` children running. Callers hold the supervisor's lock.

    With ``overlap``, a replacement may start while the child that it replaces is still running.
    """

    def __init__(
        self,
        fork_server: ForkServerClient,
        children: dict[int, ChildState],
        dispatcher: Dispatcher,
        selector: selectors.BaseSelector,
        *,
        slots: int,
        overlap: bool,
    ) -> None:
        self.fork_server = fork_server
        self.slots = slots
        self.is_suspended = False
        """Whether to run no children until a delivery is pending."""
        self.crash_backoff = RespawnBackoff()
        # Separate, because every job that a healthy child finishes resets the crash backoff.
        self._resource_backoff = RespawnBackoff()
        self._children = children
        self._dispatcher = dispatcher
        self._selector = selector
        self._overlap = overlap
        self._numbers = itertools.count(1)

    def adjust(self) -> None:
        """Start or retire children until there is one for each slot."""
        if self._dispatcher.pending:
            self.is_suspended = False
        missing = (0 if self.is_suspended else self.slots) - self.active_count()
        if missing > 0 and time.monotonic() >= self.next_spawn_at():
            for index in self._free_indexes()[:missing]:
                if not self._spawn(index):
                    break
        elif missing < 0:
            live = [child for child in self._children.values() if not child.retiring]
            for child in sorted(live, key=lambda c: len(c.outstanding))[:-missing]:
                self._dispatcher.retire(child)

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

    def _free_indexes(self) -> list[int]:
        taken = {c.index for c in self._children.values() if not (c.retiring and self._overlap)}
        return [index for index in range(self.slots) if index not in taken]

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
            self.fork_server.spawn(child.number, channel.child_fds)
        except ForkServerLost:
            channel.close()
            return False  # the supervisor sees its socket close
        self._children[child.number] = child
        self._selector.register(channel.socket, selectors.EVENT_READ, child)
        return True
