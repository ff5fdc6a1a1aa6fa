"""Steps in ``async def`` tasks, where several can be in flight at once."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NoReturn, TypeVar
from weakref import WeakKeyDictionary

from taskmq.transactions.base import Transaction
from taskmq.transactions.watch import Skip
from taskmq.transport.to_thread import has_transaction_thread, in_job_thread, submit_in_thread

from .definitions import Waiting
from .journal import Journal
from .operations import Wait
from .step_call import StepCall

__all__ = ["ask_databases", "beside_transactions", "blocking", "callers_of", "run_step", "wait"]

T = TypeVar("T")

DRAIN_INTERVAL = 0.005
LOOP_TURNS = 20
"""Enough turns of the event loop for a result to reach the task that awaits it, through several
layers of ``wait`` or ``gather``, and for that task to cancel the others."""


class Callers:
    """The asyncio tasks of one run that have used steps."""

    def __init__(self) -> None:
        self.in_flight = 0
        """The operations that have begun and are not waiting."""
        self.finished = 0
        self._first_keys: WeakKeyDictionary[asyncio.Task[Any], str] = WeakKeyDictionary()
        self._count = 0
        self._turns: dict[asyncio.AbstractEventLoop, asyncio.Lock] = {}

    @property
    def first_key(self) -> str:
        """That of the calling task's first operation, if it has had one."""
        return self._first_keys.get(_current_task(), "")

    def note(self, key: str) -> bool:
        """Note an operation of the calling task, and return whether it is its first."""
        is_first = not self.first_key
        if is_first:
            self._first_keys[_current_task()] = key
            self._count += 1
        return is_first

    def open_branch(self, journal: Journal, key: str) -> None:
        """After the first operation of the calling task has found its record."""
        self._first_keys[_current_task()] = key
        journal.open_branch(key)

    @property
    def turn(self) -> asyncio.Lock:
        """Waits end one at a time, in the order in which they have begun."""
        return self._turns.setdefault(asyncio.get_running_loop(), asyncio.Lock())

    @contextmanager
    def operation(self) -> Iterator[None]:
        self.in_flight += 1
        try:
            yield
        finally:
            self.in_flight -= 1
            self.finished += 1

    async def is_alone(self, journal: Journal) -> bool:
        """Whether the caller may replay on the loop, which saves two thread hops for each recorded
        operation. Concurrent tasks keep the hops, so that they interleave as in their first run."""
        if self._count > 1 or not journal.has_records:
            return False
        await asyncio.sleep(0)  # lets a new task begin, and a long replay share the loop
        return self._count == 1 and not has_transaction_thread()

    async def let_others_run(self) -> None:
        for _ in range(LOOP_TURNS if self._count > 1 else 0):
            await asyncio.sleep(0)


_callers: WeakKeyDictionary[Journal, Callers] = WeakKeyDictionary()


def callers_of(journal: Journal) -> Callers:
    return _callers.get(journal) or _callers.setdefault(journal, Callers())


def _current_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None  # noqa: S101  # only coroutines call this
    return task


async def blocking(function: Callable[[], T]) -> T:
    """Call a journal's method in a thread: that of the job's Django transaction, if one is open."""
    return await submit_in_thread(function)


async def beside_transactions(function: Callable[[], T]) -> T:
    """Call a non-blocking function, in the thread of the job's open transaction if there is one."""
    return await blocking(function) if has_transaction_thread() else function()


async def ask_databases(
    journal: Journal,
    step: str | None = None,
    given: Sequence[Transaction] = (),
    skip: Skip = lambda _: False,
) -> None:
    """See `taskmq.transactions.watch.TransactionWatch.ask`."""
    watch = journal.commits.watch
    await watch.aask(step, given, skip)
    if has_transaction_thread():
        await blocking(lambda: watch.ask(skip=skip))


async def run_step(
    journal: Journal,
    name: str,
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
) -> Any:
    """See `taskmq.steps.methods.StepMethods.astep`."""
    callers = callers_of(journal)
    call = StepCall(journal, name, function, args, kwargs, id(_current_task()), callers.first_key)
    is_first = callers.note(call.key)
    with callers.operation():
        is_alone = await callers.is_alone(journal)
        if not is_alone:
            must_run = await blocking(call.start)
        elif must_run := not call.find():
            await blocking(call.begin)
        if is_first:
            callers.open_branch(journal, call.key)
        if not must_run:
            is_ready = is_alone and journal.replays_from_memory(call.key)
            return call.recorded_value() if is_ready else await blocking(call.recorded_value)
        if call.atomic is None:
            value = await _run(call, function, args, kwargs, journal)
        elif call.atomic.to_async is None:
            value = await in_job_thread(call.run)
        else:
            value = await call.atomic.to_async(call.run)()
    if journal.restarts_now:
        await _suspend(journal, 0.0)
    return value


async def _run(
    call: StepCall,
    function: Callable[..., Any],
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    journal: Journal,
) -> Any:
    callers, given = callers_of(journal), call.find_given()
    call.find_connections()
    await ask_databases(journal, None, given if callers.in_flight == 1 else (), call.may_set_up)
    await beside_transactions(call.watch)
    with call.running():
        if inspect.iscoroutinefunction(function):
            value = function(*args, **kwargs)
        else:
            value = await in_job_thread(function, *args, **kwargs)
        if inspect.isawaitable(value):
            value = await value
    call.find_used_connections()
    await beside_transactions(call.note_use)
    await ask_databases(journal, call.key)
    connection = await beside_transactions(call.find_writes)
    if has_transaction_thread():
        return await blocking(lambda: call.finish(value, connection=connection))
    if callers.in_flight > 1 and not call.uses_given_connection:
        connection = None  # the writes may be those of another step, which is still using it
    return await submit_in_thread(call.finish, value, connection=connection)


async def wait(journal: Journal, operation: Wait) -> object:
    """The result of a sleep, a wait or a run. Suspends the job if it has none yet.

    Waits that have ended in an earlier run go first, so a race has the same winner each time.
    """
    callers = callers_of(journal)
    is_first, caller = callers.note(operation.key), id(_current_task())
    with callers.operation():
        async with callers.turn:
            is_alone, find = await callers.is_alone(journal), partial(operation.find, caller)
            has_ended = find() if is_alone else await blocking(find)
            if is_first:
                callers.open_branch(journal, operation.key)
            if has_ended:
                is_ready = is_alone and journal.replays_from_memory(operation.key)
                answer = operation.attempt() if is_ready else await blocking(operation.attempt)
        if not has_ended:
            async with callers.turn:
                await callers.let_others_run()
                if operation.key.startswith("run:"):  # children wait for uncommitted writes
                    journal.commits.watch.note_use(None)
                    await ask_databases(journal)
                answer = await blocking(operation.attempt)
    if isinstance(answer, Waiting):
        try:
            await _suspend(journal, answer.deadline)
        finally:
            if journal.suspension is None:  # cancelled
                journal.waiting.discard(operation.key)
    return answer


async def _suspend(journal: Journal, deadline: float | None) -> NoReturn:
    """Concurrent steps finish first, since they could not be recorded later. A wait that has lost a
    race is cancelled meanwhile."""
    journal.resume_by(deadline)
    callers = callers_of(journal)
    while True:
        finished = callers.finished
        await (asyncio.sleep(DRAIN_INTERVAL) if callers.in_flight else callers.let_others_run())
        if not callers.in_flight and callers.finished == finished:
            break
    # asyncio would log the suspension if no other task reads this one's result.
    _current_task().add_done_callback(lambda task: task.cancelled() or task.exception())
    journal.suspend()
