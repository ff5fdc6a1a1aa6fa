"""Sleeps and waits for signals. Each call blocks; the async forms run it in a thread."""

from __future__ import annotations

import datetime
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import cast

from msgspec.structs import replace

from taskmq.base.units import DURATION_EXAMPLE, parse_duration
from taskmq.errors import SignalTimeout, StepError
from taskmq.jobs.ids import new_id
from taskmq.transport import clock_offset
from taskmq.transport.documents.signal_types import shape_of
from taskmq.transport.documents.step_records import Step

from .definitions import Duration, Invocation, Signal, Waiting
from .identity import check_name
from .journal import Journal

__all__ = ["Wait", "signal_names", "sleep", "wait_for"]

EARLY = 0.001
"""Seconds by which a deadline may be missed through rounding, and count as reached."""


class Wait:
    """A sleep, a wait for a signal, or a run. Its methods block.

    ``attempt`` takes the key and the invocation, and returns the result or `Waiting`.
    """

    def __init__(
        self,
        journal: Journal,
        key: str,
        attempt: Callable[[str, Invocation], object],
        inputs: bytes = b"",
    ) -> None:
        self.key = key
        self._journal, self._attempt, self._inputs, self._caller = journal, attempt, inputs, 0

    def find(self, caller: int) -> bool:
        """Look for the record, and return whether the wait has ended in an earlier run."""
        self._caller = caller
        if self._inputs:
            self.key = self._journal.find(self.key, Invocation(self._inputs, caller))
        step = self._journal.records.steps.get(self.key)
        return step is not None and step.is_done

    def attempt(self) -> object:
        return self._attempt(self.key, Invocation(self._inputs, self._caller))


def sleep(journal: Journal, key: str, name: str, duration: Duration) -> Waiting | None:
    """Record a sleep's deadline, and say whether it is still ahead."""
    step = journal.records.steps.get(key)
    if step is None:
        until = _deadline(journal, f"sleep {name!r}", duration)
        step = replace(_ending(journal, journal.begin("sleep", name), until), outcome=new_id())
        journal.record(key, step)
    if not (
        step.is_done or _is_over(journal, step) or journal.records.outcome_of(step) is not None
    ):
        return Waiting(_end_of(journal, step))
    journal.mark_done(key, step)
    return None


def signal_names(given: Sequence[object]) -> list[str]:
    """The names that ``wait_for`` was given, singly or in a list. Raises `StepError`."""
    is_list = len(given) == 1 and isinstance(given[0], list | tuple)
    names = list(cast("Sequence[str]", given[0] if is_list else given))
    if not names:
        raise StepError("wait_for needs the name of a signal")
    for name in names:
        check_name("a signal's name", name)
    return names


def wait_for(
    journal: Journal, key: str, names: Sequence[str], timeout: Duration | None, hint: object
) -> Signal | Waiting:
    """The oldest unconsumed signal with one of the names. Raises `SignalTimeout`, and
    `DecodeError` for a value that does not fit ``hint``."""
    name = " or ".join(names)
    step = journal.records.steps.get(key)
    is_new = step is None
    if step is None:
        until = None if timeout is None else _deadline(journal, f"wait_for {name!r}", timeout)
        step = replace(_ending(journal, journal.begin("wait", name), until), names=tuple(names))
    if not step.is_done:
        expects = shape_of(hint, journal.runtime.codecs.adapters)
        is_new |= expects != step.expects or step.is_cancelled
        step = _decide(journal, key, replace(step, expects=expects, is_cancelled=False), hint)
        if is_new or step.is_done:
            journal.record(key, step)
        if not step.is_done:
            journal.waiting.add(key)
            return Waiting(_end_of(journal, step))
    if step.signal is None:
        raise SignalTimeout(f"job {journal.context.id} got no signal {name!r} in time")
    signal = journal.records.signals[step.signal]
    return Signal(signal.name, journal.decode(signal.value, hint))


def _decide(journal: Journal, key: str, step: Step, hint: object) -> Step:
    """A signal that has arrived wins over the timeout."""
    signal = journal.take_signal(key, step, hint)
    if signal is None and _is_over(journal, step):
        journal.refresh()
        return journal.take_signal(key, step, hint) or replace(step, is_done=True)
    return signal or step


def _is_over(journal: Journal, step: Step) -> bool:
    until = _end_of(journal, step)
    return until is not None and journal.context.clock.now() + EARLY >= until


def _ending(journal: Journal, step: Step, until: float | None) -> Step:
    return step if until is None else replace(step, until=until, clock_offset=_offset(journal))


def _end_of(journal: Journal, step: Step) -> float | None:
    """The step's deadline by this host's clock. Another host may have set it."""
    if step.until is None or step.clock_offset is None:
        return step.until
    return step.until + step.clock_offset - _offset(journal)


def _offset(journal: Journal) -> float:
    return clock_offset(journal.runtime.transport) if journal.is_stored else 0.0


def _deadline(journal: Journal, what: str, duration: object) -> float:
    """The instant at which a duration ends. Raises `StepError`."""
    now = journal.context.clock.now()
    if isinstance(duration, datetime.datetime) and duration.tzinfo is not None:
        return duration.timestamp()
    if isinstance(duration, datetime.timedelta):
        return now + duration.total_seconds()
    if isinstance(duration, str):
        with suppress(ValueError):
            duration = parse_duration(duration)
    is_number = isinstance(duration, int | float) and not isinstance(duration, bool)
    if isinstance(duration, int | float) and is_number and math.isfinite(duration):
        return now + duration
    raise StepError(
        f"{what} needs seconds, {DURATION_EXAMPLE}, a timedelta or an aware datetime, "
        f"got {duration!r}"
    )
