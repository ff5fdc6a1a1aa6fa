"""`taskmq.steps.iteration` for ``async for``."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterable, AsyncIterator
from typing import Any

from taskmq.transport.to_thread import has_transaction_thread, in_job_thread

from .aio import ask_databases, beside_transactions, blocking, callers_of
from .iteration import Iteration, iterable
from .position import Entry, Position

__all__ = ["AsyncItems"]


class AsyncItems(Iteration):
    """See `taskmq.steps.methods.StepMethods.aiterate`."""

    _entries: AsyncIterator[Entry] | None = None

    def __aiter__(self) -> AsyncIterator[Any]:
        return self

    async def __anext__(self) -> Any:
        position = self._position
        is_first = self._entries is None
        if self._entries is None:
            self._entries = await self._start()
        if not is_first:
            await self._ask()
        await (blocking if position.may_block else beside_transactions)(position.advance)
        if not position.saves_after_reading and position.is_save_due:
            await blocking(position.save)
        self._journal.check_cancelled()
        entry = await anext(self._entries, None)
        if is_first or entry is None:
            await self._ask()
        if entry is not None or not is_first:
            await beside_transactions(position.writes.after_read)
        if entry is None:
            await blocking(position.finish)
            raise StopAsyncIteration
        position.enter(entry)
        if position.saves_after_reading and position.is_save_due:
            await blocking(position.save)
        if position.must_record_item:
            await blocking(position.record_item)
        return entry.value

    async def _ask(self) -> None:
        writes = self._position.writes
        if writes.find_transactions(in_other_thread=has_transaction_thread()):
            await ask_databases(self._journal, None, *writes.to_ask())

    async def _start(self) -> AsyncIterator[Entry]:
        position, callers = self._position, callers_of(self._journal)
        is_first = callers.note(position.key)
        items = await in_job_thread(position.start, self._source)
        if is_first:
            callers.open_branch(self._journal, position.key)
            position.adopt_branch()
        if inspect.isawaitable(items):
            items = await items
        await blocking(lambda: position.open(items))
        return _async_entries(position, items)


async def _async_entries(position: Position, items: object) -> AsyncIterator[Entry]:
    query = position.query
    if query is not None:
        if entry := await query.run(position.unfinished_rows):
            yield entry
        while rows := await query.run(query.next_page):
            for entry in filter(None, (position.push(*row) for row in rows)):
                yield entry
    elif isinstance(items, AsyncIterable):
        async for item in items:
            if entry := position.push(item):
                yield entry
    else:
        for entry in filter(None, map(position.push, iterable(items))):
            yield entry
    if entry := position.flush():
        yield entry
