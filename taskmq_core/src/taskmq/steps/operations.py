"""Steps, sleeps and waits for signals. Each call blocks; the async forms run it in a thread."""

from __future__ import annotations

import datetime
import inspect
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, cast

from msgspec.structs import replace

from taskmq.errors import SignalTimeout, StepError
from taskmq.model.ids import new_id
from taskmq.model.step_records import Step
from taskmq.support.units import DURATION_EXAMPLE, parse_duration

from .journal import Journal, active_step, check_name
from .methods import Duration, Signal, Waiting

__all__ = ["StepCall", "signal_names", "sleep", "wait_for"]

EARLY = 0.001
"""Seconds by which a deadline may be missed through rounding, and count as reached."""


class StepCall:
    """One call of ``step``: `start`, the function inside `running`, then `finish`."""

    def __init__(self, journal: Journal, name: str, function: Callable[..., object]) -> None:
        given: object = function
        if not callable(given):
            raise StepError(
                f"step {name!r} needs a function and its arguments, as in "
                f"step({name!r}, charge, order), got {function!r}"
            )
        self._journal, self._name = journal, name
        self._key = journal.key("step", name)
        self._hint = journal.result_type(function)
        self._step: Step | None = None

    def start(self) -> bool:
        """Whether the function has to run. If not, `recorded_value` is its value."""
        journal = self._journal
        if self._key in journal.records.steps:
            return False
        self._step = journal.begin("step", self._name)
        return True

    @contextmanager
    def running(self) -> Iterator[None]:
        """Mark the caller as inside this step."""
        token = active_step.set((self._journal, self._key))
        try:
            yield
        finally:
            active_step.reset(token)

    def finish(self, value: object) -> Any:
        """Record the function's value, and return it as a replay would."""
        journal = self._journal
        if inspect.iscoroutine(value):
            value.close()
            raise StepError(f"step {self._name!r} is async: write await ctx.astep(...)")
        assert self._step is not None  # noqa: S101  # `start` has set it
        payload = journal.encode(f"the value of step {self._name!r}", value, self._hint)
        decoded = journal.decode(payload, self._hint)
        journal.record(self._key, replace(self._step, is_done=True, value=payload))
        return decoded

    def recorded_value(self) -> Any:
        """The value of an earlier run."""
        journal = self._journal
        return journal.decode(journal.records.steps[self._key].value, self._hint)


def sleep(journal: Journal, key: str, name: str, duration: Duration) -> Waiting | None:
    """Record a sleep's deadline, and say whether it is still ahead."""
    step = journal.records.steps.get(key)
    if step is None:
        until = _deadline(journal, f"sleep {name!r}", duration)
        step = replace(journal.begin("sleep", name), until=until, outcome=new_id())
        journal.record(key, step)
    if _is_over(journal, step) or journal.records.outcome_of(step) is not None:
        return None
    return Waiting(step.until)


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
    """The oldest unconsumed signal with one of the names. Raises `SignalTimeout`."""
    name = " or ".join(names)
    step = journal.records.steps.get(key)
    is_new = step is None
    if step is None:
        until = None if timeout is None else _deadline(journal, f"wait_for {name!r}", timeout)
        step = replace(journal.begin("wait", name), until=until, names=tuple(names))
    if not step.is_done:
        step = _decide(journal, key, step)
        if is_new or step.is_done:
            journal.record(key, step)
        if not step.is_done:
            return Waiting(step.until)
    if step.signal is None:
        raise SignalTimeout(f"job {journal.context.id} got no signal {name!r} in time")
    signal = journal.records.signals[step.signal]
    return Signal(signal.name, journal.decode(signal.value, hint))


def _decide(journal: Journal, key: str, step: Step) -> Step:
    """A signal that has arrived wins over the timeout."""
    signal = journal.take_signal(key, step)
    if signal is None and _is_over(journal, step):
        journal.refresh()
        return journal.take_signal(key, step) or replace(step, is_done=True)
    return signal or step


def _is_over(journal: Journal, step: Step) -> bool:
    return step.until is not None and journal.context.clock.now() + EARLY >= step.until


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
