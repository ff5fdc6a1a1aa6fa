"""Steps in ``async def`` tasks, where several can be in flight at once."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NoReturn

from taskmq.support.to_thread import in_thread

from .journal import Journal
from .methods import Waiting
from .operations import StepCall

__all__ = ["run_step", "wait"]

DRAIN_INTERVAL = 0.005


async def run_step(
    journal: Journal,
    name: str,
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
) -> Any:
    """See `taskmq.steps.methods.StepMethods.astep`."""
    call = StepCall(journal, name, function)
    with _in_flight(journal):
        if not await in_thread(call.start):
            return await in_thread(call.recorded_value)
        with call.running():
            if inspect.iscoroutinefunction(function):
                value = function(*args, **kwargs)
            else:
                value = await in_thread(function, *args, **kwargs)
            if inspect.isawaitable(value):
                value = await value
        value = await in_thread(call.finish, value)
    if journal.app.config.restart_after_steps:
        await _suspend(journal, 0.0)
    return value


async def wait(journal: Journal, attempt: Callable[[], object]) -> object:
    """The result of a sleep, a wait or a run. Suspends the job if it has none yet."""
    with _in_flight(journal):
        answer = await in_thread(attempt)
    if isinstance(answer, Waiting):
        await _suspend(journal, answer.deadline)
    return answer


async def _suspend(journal: Journal, deadline: float | None) -> NoReturn:
    """Concurrent steps finish first. They could not be recorded after the suspension."""
    journal.resume_by(deadline)
    while journal.in_flight:  # noqa: ASYNC110  # a step may follow another without a pause
        await asyncio.sleep(DRAIN_INTERVAL)
    journal.suspend()


@contextmanager
def _in_flight(journal: Journal) -> Iterator[None]:
    journal.in_flight += 1
    try:
        yield
    finally:
        journal.in_flight -= 1
