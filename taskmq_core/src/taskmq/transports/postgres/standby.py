"""An idle worker's side of waking one worker for each job. ``sql/functions/wakeups.sql`` has the
server's side, and ADR 45 the design.

A worker with room for a job takes one of the few standby slots of each of its queues, and is then
notified. Without a slot it is a spare, and polls. A worker without room gives its slots up.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from taskmq.transport import Exchange, Reservation

from .connection import Rows
from .wire import numbers, texts

__all__ = ["Standby", "next_silent_pause"]

STANDBY = """
SELECT found.*, pg_sequence_last_value('taskmq.jobs_seq_seq')
FROM unnest(%s::text[], %s::bool[], %s::bool[], %s::int[], %s::bool[])
    AS given (queue, wants_slot, wants_to_poll, slot, is_poller),
taskmq.standby(queue, wants_slot, wants_to_poll, %s::bool, slot, is_poller) AS found
"""

# All in seconds.
HOLDER_INTERVAL, SPARE_INTERVAL = 3.0, 0.5
"""Between two polls without a reason."""
BACKUP_DELAYS = (0.0, 0.02, SPARE_INTERVAL)
"""From a notification to the check of its first, its second and any other slot."""
DEADLINE_DELAY = 0.02
"""From a deadline to the check. A worker that knows the deadline has usually acted by then."""
LEAVE_DELAY = 0.005
"""How long a worker without room keeps its slots, since its jobs may be short."""
ANSWER_TIME = 0.05
"""How long a woken worker may take to wait again before it counts as having no room."""
FAST_INTERVAL, LONGEST_SILENT_PAUSE = 0.005, 0.1
"""Between two polls of a poller, and at most while a silent transaction is open."""
POLLER_TERM, POLLER_IDLE = 10.0, 0.5
"""A poller stops after its term, or when no job has been stored for a while."""
CALM_AFTER = 5.0
"""Spares listen while no job has been stored for this long, so that a burst reaches them."""


def next_silent_pause(pause: float) -> float:
    """The backoff while a transaction that will not notify is open."""
    return min(max(FAST_INTERVAL, 1.5 * pause), LONGEST_SILENT_PAUSE)


@dataclass
class _Queue:
    slot: int | None = None
    is_poller: bool = False
    polls_until: float = -math.inf


class Standby:
    """The slots of one worker. The listening thread calls all methods but those marked."""

    def __init__(self, queues: Iterable[str], wake: Callable[[], None]) -> None:
        self.queues = frozenset(queues)
        self.is_closed = False
        self._wake = wake
        self._is_full = False
        self._at_quota: frozenset[str] = frozenset()
        self._leave_at = 0.0
        self._woken_at: float | None = None  # None while the worker waits
        self.reset()

    def reset(self) -> None:
        """Start again on a new connection."""
        self._state = {queue: _Queue() for queue in sorted(self.queues)}
        self._joined: frozenset[str] = frozenset()  # the queues wanted at the last poll
        self._poll_at = self._look_at = 0.0
        self._silent_pause = 0.0
        self._last_seq: object = ()
        self._stored_at = -math.inf

    # -- called by the worker; each returns whether the listening thread has to look -----------

    def record_exchange(self, reservation: Reservation, answer: Exchange) -> bool:
        is_full = len(answer.deliveries) >= reservation.limit
        at_quota = _queues_at_quota(reservation, answer) if reservation.quotas else frozenset()
        if is_full == self._is_full and at_quota == self._at_quota:
            return False
        has_backlog = answer.waiting_priority is not None or not is_full
        self._leave_at = time.monotonic() + (0.0 if has_backlog else LEAVE_DELAY)
        self._is_full, self._at_quota = is_full, at_quota
        return not is_full or bool(self._joined)

    def record_wait(self) -> bool:
        self._woken_at, self._is_full = None, False
        return self._joined != self.queues - self._at_quota

    def record_wake(self) -> None:
        """Safe in a signal handler."""
        if self._woken_at is None:
            self._woken_at = time.monotonic()

    @property
    def is_spare(self) -> bool:
        """Whether other workers watch all the queues that this one has room for."""
        return bool(self._joined) and not self.has_slot

    # -- called by the listening thread --------------------------------------------------------

    @property
    def has_slot(self) -> bool:
        return any(state.slot is not None for state in self._state.values())

    def needs_notifications(self, now: float) -> bool:
        return self.has_slot or (bool(self._joined) and now - self._stored_at >= CALM_AFTER)

    def on_notification(self, kind: str, queue: str | None, slots: list[int], now: float) -> None:
        """See ``notify_workers``."""
        if queue is not None and queue not in self.queues:
            return
        if queue is None or not slots:
            self._poll_at = self._look_at = now
            return
        state = self._state[queue]
        if state.slot is None:
            if self._poll_at == math.inf:  # the poll under way may have taken a slot
                self.poll_soon()
            return
        place = slots.index(state.slot) if state.slot in slots else len(BACKUP_DELAYS)
        if place == 0 and kind != "check":
            self._wake()
            if kind == "job":
                return
            state.polls_until = now + POLLER_TERM
            self._stored_at = now
        delay = BACKUP_DELAYS[min(place, len(BACKUP_DELAYS) - 1)]
        self._poll_at = min(self._poll_at, now + delay)

    def next_poll_at(self, now: float) -> float:
        wanted = self._wanted(now)
        if wanted - self._joined:
            return now
        return self._poll_at if wanted == self._joined else min(self._poll_at, self._leave_at)

    def poll_soon(self) -> None:
        self._poll_at = self._look_at = 0.0

    def poll(self, run: Callable[[str, tuple[str, ...]], Rows], now: float) -> None:
        """Take or give up slots, and wake the worker if a queue has work."""
        wanted, states = self._wanted(now), self._state.values()
        may_poll = not self.is_closed and now - self._stored_at < POLLER_IDLE
        # A spare's poll only tries the slots. It looks now and then: all holders may be frozen.
        must_look = now >= self._look_at
        if must_look:
            self._look_at = now + HOLDER_INTERVAL
        self._poll_at = math.inf  # notifications can arrive during the call
        rows = run(
            STANDBY,
            (
                texts(list(self._state)),
                numbers([queue in wanted for queue in self._state]),
                numbers([may_poll and now < state.polls_until for state in states]),
                numbers([state.slot for state in states]),
                numbers([state.is_poller for state in states]),
                str(must_look),
            ),
        )
        self._joined = wanted
        pause, has_work, has_silent_writers = HOLDER_INTERVAL, False, False
        for (queue, state), row in zip(self._state.items(), rows, strict=True):
            state.slot, state.is_poller, is_silent, due_in, last_seq = row
            has_silent_writers = has_silent_writers or is_silent
            if state.is_poller:
                pause = FAST_INTERVAL
            else:
                state.polls_until = -math.inf
            if state.slot is None and queue in wanted:
                pause = min(pause, SPARE_INTERVAL)
            if due_in is not None and due_in <= 0:
                has_work = has_work or queue not in self._at_quota
            elif due_in is not None and state.slot is not None:
                pause = min(pause, due_in + DEADLINE_DELAY)
        if last_seq != self._last_seq and self._last_seq != ():
            self._stored_at = now
        self._last_seq = last_seq
        self._silent_pause = next_silent_pause(self._silent_pause) if has_silent_writers else 0.0
        pause = min(pause, self._silent_pause or pause)
        self._poll_at = min(self._poll_at, time.monotonic() + pause)
        if has_work:
            self._wake()

    def _wanted(self, now: float) -> frozenset[str]:
        """The queues for which the worker has room."""
        woken_at = self._woken_at
        is_away = woken_at is not None and now - woken_at > ANSWER_TIME
        if self.is_closed or self._is_full or is_away:
            return frozenset()
        return self.queues - self._at_quota


def _queues_at_quota(reservation: Reservation, answer: Exchange) -> frozenset[str]:
    left = dict(reservation.quotas)
    for delivery in answer.deliveries:
        if delivery.queue in left:
            left[delivery.queue] -= 1
    return frozenset(queue for queue, count in left.items() if count <= 0)
