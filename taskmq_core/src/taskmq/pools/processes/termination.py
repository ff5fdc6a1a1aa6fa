"""Signal and kill children and their subprocesses: for time limits, revocations and hung starts."""

from __future__ import annotations

import contextlib
import logging
import signal
import time
from collections import deque
from collections.abc import Callable

from taskmq.errors import HardTimeLimit, Interrupted, JobCancelled, SoftTimeLimit
from taskmq.execution.interruption import UNWIND_GRACE, is_at_most_once

from .child_state import ChildState
from .control import ANY_DELIVERY, Command
from .dispatcher import Dispatcher
from .forkserver_client import ForkServerLost
from .hook_thread import HookThread
from .subprocesses import Process, signal_trees, subprocesses_of

__all__ = ["ABORTED", "Terminator"]

logger = logging.getLogger("taskmq.pools")

GRACE = 10.0
"""Seconds that a task has to clean up after SIGTERM."""
TIMEOUT_GRACE = 5.0
"""Seconds that a task without a ``hard_timeout`` has to clean up after a final timeout."""
SUBPROCESS_GRACE = 1.0
"""Seconds between SIGTERM and SIGKILL for the subprocesses of a child that was killed."""
MAX_DOUBLINGS = 5
"""The start timeout doubles with each kill, so that children that are merely slow do start."""
ABORTED = ANY_DELIVERY
"""The sequence number recorded when a child is killed at shutdown, not because of one delivery."""


class Terminator:
    """``kill`` sends SIGKILL to a child by its number. Callers hold the supervisor's lock."""

    def __init__(
        self,
        children: dict[int, ChildState],
        dispatcher: Dispatcher,
        kill: Callable[[int], None],
        hard_limit_grace: float,
        kills_after_sigterm: bool,
        has_final_timeouts: bool,
    ) -> None:
        self._children = children
        self._dispatcher = dispatcher
        self._kill = kill
        self._hard_limit_grace = hard_limit_grace
        self._kills_after_sigterm = kills_after_sigterm
        self._has_final_timeouts = has_final_timeouts
        self._doublings = 0
        self._orphans: deque[tuple[float, set[Process]]] = deque()  # with the time of their SIGKILL
        self.hooks: HookThread

    def limit_start(self, child: ChildState, seconds: float | None) -> None:
        """Kill this child unless it becomes ready in time."""
        if seconds and not child.ready:
            child.ready_by = time.monotonic() + seconds * 2**self._doublings

    def end_subprocesses(self, child: ChildState) -> None:
        """After a child's exit: send its subprocesses SIGTERM now, and SIGKILL later."""
        if child.subprocesses and (signalled := signal_trees(child.subprocesses, signal.SIGTERM)):
            self._orphans.append((time.monotonic() + SUBPROCESS_GRACE, signalled))

    def deadlines(self) -> list[float]:
        """The times at which `enforce_deadlines` has work (monotonic clock)."""
        times = [self._orphans[0][0]] if self._orphans else []
        for child in self._children.values():
            if child.has_deadlines:
                times += filter(None, (child.ready_by, child.kill_at(), child.interrupt_at()))
        return times

    def terminate(self, job_id: str, signum: int) -> None:
        """Signal the child that runs this revoked job. Repeating a signal has no effect.

        Only SIGTERM is followed by SIGKILL. Any other signal may just ask the task to clean up.
        """
        cause = JobCancelled(f"job {job_id} was revoked")
        for child in self._children.values():
            if all(job.delivery.job_id != job_id for job in child.running):
                continue
            if signum == signal.SIGKILL:
                self.kill(child, child.current, cause)
            elif child.killed_for is None or child.last_signal not in (
                None,
                signum,
                signal.SIGTERM,
            ):
                if signum == signal.SIGTERM and self._kills_after_sigterm:
                    self._kill_later(child, cause, GRACE)
                else:
                    self._record_signal(child, cause, signum, child.kill_at())  # its hard limit
                child.channel.send_command(Command.SIGNAL, child.current, signum)

    def enforce_deadlines(self) -> None:
        """Interrupt jobs past their soft limit, and kill the processes whose time is over."""
        now = time.monotonic()
        while self._orphans and self._orphans[0][0] <= now:
            signal_trees(self._orphans.popleft()[1], signal.SIGKILL)
        for child in self._children.values():
            if not child.has_deadlines:
                continue
            if child.ready_by is not None and now >= child.ready_by:
                child.ready_by, self._doublings = None, min(self._doublings + 1, MAX_DOUBLINGS)
                logger.error("child %d did not finish starting in time; replacing it", child.pid)
                self.kill(child, ABORTED, None)
            at = child.interrupt_at()
            if at is not None and now >= at:
                limit = child.soft_limits.pop(child.current)
                self.hooks.soft_timeout(child.outstanding[child.current], limit)
                child.channel.send_command(Command.SOFT_LIMIT, child.current)
                if self._has_final_timeouts:  # it may leave a connection in mid-query, with locks
                    child.retire_reason = "its job has timed out"
                    self._dispatcher.retire(child)
                if self._has_final_timeouts and child.current not in child.hard_limits:
                    child.hard_limits[child.current] = limit + TIMEOUT_GRACE
                    child.overdue = child.current
            at = child.kill_at()
            if at is None or now < at:
                continue
            if child.killed_for is not None:
                self.kill(child, child.killed_for, child.cause)
            else:
                cause = _limit_error(child)
                if self._hard_limit_grace:
                    self._kill_later(child, cause, self._hard_limit_grace)
                    child.channel.send_command(Command.SIGNAL_GROUP, child.current, signal.SIGTERM)
                else:
                    self.kill(child, child.current, cause)

    def kill_jobs_without_lease(self) -> None:
        """Interrupt the runs of jobs that another worker will run again."""
        for child in self._children.values():
            lost = [job for job in child.running if job.is_reclaimed]
            if not lost or child.killed_for is not None:
                continue
            if not is_at_most_once(lost[0].delivery.envelope):
                self.interrupt(child, child.current)

    def interrupt(self, child: ChildState, number: int) -> None:
        """Send SIGTERM to a job that is to run again, and SIGKILL after a grace period."""
        kill_at = time.monotonic() + UNWIND_GRACE
        if child.killed_for is not None:  # it has had a signal
            child.grace_until = min(child.grace_until or kill_at, kill_at)
            return
        child.subprocesses |= subprocesses_of(child.pid)
        child.killed_for, child.last_signal, child.grace_until = number, signal.SIGTERM, kill_at
        child.soft_limits.clear()
        self._dispatcher.retire(child)
        child.channel.send_command(Command.INTERRUPT, number)

    def _kill_later(
        self, child: ChildState, cause: Interrupted | JobCancelled, grace: float
    ) -> None:
        child.subprocesses |= subprocesses_of(child.pid)
        self._record_signal(child, cause, signal.SIGTERM, time.monotonic() + grace)

    def _record_signal(
        self,
        child: ChildState,
        cause: Interrupted | JobCancelled,
        signum: int,
        kill_at: float | None,
    ) -> None:
        child.killed_for, child.cause = child.current, cause
        child.last_signal, child.grace_until = signum, kill_at
        self._dispatcher.retire(child)

    def kill(
        self, child: ChildState, number: int, cause: Interrupted | JobCancelled | None
    ) -> None:
        if child.killed_for is None:
            child.killed_for, child.cause, child.retiring = number, cause, True
        child.grace_until = None
        child.subprocesses |= subprocesses_of(child.pid)
        with contextlib.suppress(ForkServerLost):  # the child dies with the fork server
            self._kill(child.number)


def _limit_error(child: ChildState) -> Interrupted:
    """The error of a running job that has reached its hard limit."""
    limit = child.hard_limits[child.current]
    if child.overdue != child.current:
        return HardTimeLimit(f"hard_timeout of {limit:g} s is over", limit)
    return SoftTimeLimit(
        f"timeout of {limit - TIMEOUT_GRACE:g} s is over, and the task was still running "
        f"{TIMEOUT_GRACE:g} s later. If it needs longer to clean up, give it a hard_timeout"
    )
