"""Pass outcomes, wake-ups and stop requests from other threads to the worker loop.

The loop is woken for a batch of outcomes rather than for each one. It says how many are worth
waking up for, and the slot whose outcome completes the batch rings. Per job that is an append and
a comparison; a blocking queue would switch threads for every job.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterable
from queue import Empty, SimpleQueue
from typing import TypeVar

from taskmq.execution.executor import Outcome
from taskmq.records import Dropped
from taskmq.transport import Delivery, Release, Settlement

from .withdrawal import Recall

__all__ = ["Inbox"]

T = TypeVar("T")

NEVER = sys.maxsize


class Inbox:
    """Written by any thread, read by the loop's thread.

    Flags are set before the wake-up and stay set, so the waiting thread always sees them.
    """

    def __init__(self) -> None:
        self.stop = False
        """Asked for a graceful end."""
        self.stop_within: float | None = None
        """Seconds that what runs still has; ``None``: as configured."""
        self.stop_now = False
        """Asked for an end that does not wait for running jobs."""
        self._outcomes: deque[Outcome] = deque()
        self._recalled: deque[tuple[Delivery, Recall]] = deque()
        self._withdrawn: deque[Release] = deque()
        self._given_back: deque[Release] = deque()
        self._dropped: deque[Dropped] = deque()
        self._settled: deque[Settlement] = deque()
        self._started: deque[Delivery] = deque()
        self.has_updates = False
        """There is something else than outcomes, for `take_withdrawn`, `take_given_back` or
        `take_dropped`. Whoever takes says that there is not, before."""
        self._changed = False
        # A SimpleQueue, because its put may be called by a signal handler that interrupts its get.
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        self._enough = NEVER  # while nobody waits

    # -- any thread --------------------------------------------------------------------------

    def put(self, outcome: Outcome) -> None:
        """Add an outcome; ends the wait if there are enough of them now."""
        self._outcomes.append(outcome)
        if len(self._outcomes) >= self._enough:
            self._enough = NEVER  # the others need not wake the loop again
            self.wake()

    def wake(self) -> None:
        """End the wait, now or the next one. Safe from any thread and from a signal handler."""
        self._wakeups.put(None)

    def notice(self) -> None:
        """Record that the store may have new work."""
        self._changed = True
        self.wake()

    def recall(self, deliveries: Iterable[tuple[Delivery, Recall]]) -> None:
        """Report deliveries that must not start, each with its reason."""
        self._recalled.extend(deliveries)
        self.wake()

    def withdraw(self, releases: Iterable[Release]) -> None:
        """Report deliveries removed from the pool but not yet released in the store."""
        self._withdrawn.extend(releases)
        self._signal_updates()

    def give_back(self, releases: Iterable[Release]) -> None:
        """Report deliveries removed from the pool and already released in the store."""
        self._given_back.extend(releases)
        self._signal_updates()

    def drop(self, dropped: Iterable[Dropped]) -> None:
        """Report jobs that ended in the store, so the loop can announce them."""
        self._dropped.extend(dropped)
        self._signal_updates()

    def settle(self, settlements: Iterable[Settlement]) -> None:
        """Queue a hook's settlements for deliveries that it took."""
        self._settled.extend(settlements)
        self.wake()

    def start(self, deliveries: Iterable[Delivery]) -> None:
        """A hook has taken these, and gives them back to run."""
        self._started.extend(deliveries)
        self.wake()

    def _signal_updates(self) -> None:
        self.has_updates = True
        self.wake()

    # -- the loop ----------------------------------------------------------------------------

    def wait(self, timeout: float, enough: int = 1) -> bool:
        """Block until ``enough`` outcomes arrive or `wake` is called. False on timeout."""
        # First say what is enough, then count: an outcome in between may wake it needlessly, but
        # one that is not counted here does wake it.
        self._enough = enough
        if len(self._outcomes) >= enough:
            self._enough = NEVER
            return True
        try:
            self._wakeups.get(timeout=timeout)
        except Empty:
            return False
        finally:
            self._enough = NEVER
        while not self._wakeups.empty():
            self._wakeups.get()
        return True

    def take(self) -> list[Outcome]:
        """All outcomes so far, in the order in which they came."""
        return _drained(self._outcomes) if self._outcomes else []

    def take_recalled(self) -> list[tuple[Delivery, Recall]]:
        """Everything that was recalled since the last call."""
        return _drained(self._recalled) if self._recalled else []

    def take_withdrawn(self) -> list[Release]:
        """What another thread took out of the pool and did not settle."""
        return _drained(self._withdrawn)

    def take_given_back(self) -> list[Release]:
        """What another thread took out of the pool and settled."""
        return _drained(self._given_back)

    def take_dropped(self) -> list[Dropped]:
        """What another thread found to be over."""
        return _drained(self._dropped)

    def take_settled(self) -> list[Settlement]:
        """What a hook has said of what it took."""
        return _drained(self._settled)

    def take_started(self) -> list[Delivery]:
        """What a hook has given back to run."""
        return _drained(self._started)

    def take_notice(self) -> bool:
        """Whether the store was said to have changed since the last call."""
        changed, self._changed = self._changed, False
        return changed

    def __len__(self) -> int:
        """Outcomes that have not been taken."""
        return len(self._outcomes)


def _drained(items: deque[T]) -> list[T]:
    """All items that are there now. Others may append meanwhile, nobody else takes."""
    take = items.popleft
    return [take() for _ in range(len(items))]
