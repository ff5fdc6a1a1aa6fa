"""Iterate from a saved cursor.

The iterators are classes, not generators: an async generator is closed some time after a ``break``,
and until then later steps would count as part of its last item.
"""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Generic, TypeVar

from msgspec.structs import replace

from taskmq.errors import StepError
from taskmq.model.step_records import Step
from taskmq.support.to_thread import in_thread

from .journal import Journal, Scope, active_scope
from .values import encode_value

__all__ = ["SAVE_INTERVAL", "AsyncItems", "Items"]

T = TypeVar("T")

SAVE_INTERVAL = 3.0
"""Seconds between two saves of a cursor."""


class _Position:
    """How far one iteration has got. An item is finished when the loop asks for the next one."""

    def __init__(self, journal: Journal, name: str, cursor: Callable[[Any], object] | None) -> None:
        self._journal, self._name, self._cursor_of = journal, name, cursor
        self._key = journal.key("iterate", name)
        self._outer = journal.scope
        self._hint = cursor and journal.result_type(cursor)
        self._what = f"the cursor of {name!r}"
        self._step: Step | None = None
        self._item: tuple[Scope, object] | None = None
        """The scope and the cursor of the item that is being worked on."""
        self._saved_at = journal.context.clock.monotonic()
        self.count = 0
        self.is_done = False

    def start(self, source: object) -> tuple[object, int]:
        """The items that are left, and how many of them to skip first."""
        journal = self._journal
        step = self._step = journal.records.steps.get(self._key)
        self._step = step or journal.begin("iterate", self._name)
        self.count, self.is_done = self._step.count, self._step.is_done
        if self.is_done:
            return (), 0
        if self._cursor_of is None:
            return (source() if callable(source) else source), self.count
        if not callable(source):
            raise StepError(
                f"iterate({self._name!r}, ..., cursor=...) needs a function that takes the last "
                f"cursor, or None, and returns the items after it; got a {type(source).__name__}"
            )
        return source(journal.decode(self._step.value, self._hint)), 0

    def enter(self, item: object) -> None:
        """Begin an item. Its cursor is taken now, since the loop may change or delete the item."""
        cursor = self.count if self._cursor_of is None else self._cursor_of(item)
        scope = Scope(self._journal, partial(self._label, cursor), self._outer)
        self._item = scope, cursor
        active_scope.set(scope)

    def _label(self, cursor: object) -> str:
        data = encode_value(self._journal.app, self._what, cursor, hint=self._hint).data
        return hashlib.blake2b(self._key.encode() + data, digest_size=8).hexdigest()

    @property
    def must_wait(self) -> bool:
        """Whether `advance` may block."""
        return self._is_due() or (self._item is not None and bool(self._item[0].counts))

    def _is_due(self) -> bool:
        context = self._journal.context
        if context.is_stopping or context.app.config.restart_after_steps:
            return True
        return context.clock.monotonic() - self._saved_at >= SAVE_INTERVAL

    def advance(self, *, may_save: bool = True) -> None:
        """Finish the current item. Raises `JobCancelled`, and suspends the job at shutdown."""
        if self._item is None:
            return
        journal, (scope, cursor) = self._journal, self._item
        scope.is_open, self._item = False, None
        self.count += 1
        journal.finish_item(self._key, partial(self._put, self.count, cursor), scope)
        if may_save and self._is_due():
            journal.save()
            self._saved_at = journal.context.clock.monotonic()
            if journal.context.is_stopping or journal.app.config.restart_after_steps:
                journal.restart()
        journal.check_cancelled()

    def _put(self, count: int, cursor: object) -> None:
        assert self._step is not None  # noqa: S101  # `start` has set it
        value = self._cursor_of and self._journal.encode(self._what, cursor, self._hint)
        self._journal.put(self._key, replace(self._step, count=count, value=value))

    def leave(self) -> None:
        """Leave an unfinished item. Its steps then end with the enclosing item."""
        if self._item is not None:
            scope, self._item = self._item[0], None
            scope.is_open = False
            if self._outer is not None:
                self._outer.keys += scope.keys

    def finish(self) -> None:
        """Record that there are no more items."""
        if self._step is not None and not self.is_done:
            self.is_done = True
            self._journal.cursors.pop(self._key, None)
            self._journal.record(self._key, replace(self._step, count=self.count, is_done=True))


class _Iteration(Generic[T]):
    def __init__(
        self, journal: Journal, name: str, source: object, cursor: Callable[[T], object] | None
    ) -> None:
        self._position = _Position(journal, name, cursor)
        self._source = source

    def __del__(self) -> None:
        if "_position" in vars(self):
            self._position.leave()  # after a break or an exception


class Items(_Iteration[T]):
    """See `taskmq.steps.methods.StepMethods.iterate`."""

    _items: Iterator[T] | None = None

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        position = self._position
        if self._items is None:
            items, skipped = position.start(self._source)
            self._items = islice(_iterable(items), skipped, None)
        position.advance()
        try:
            item = next(self._items)
        except StopIteration:
            position.finish()
            raise
        position.enter(item)
        return item


class AsyncItems(_Iteration[T]):
    """See `taskmq.steps.methods.StepMethods.aiterate`."""

    _items: AsyncIterator[T] | None = None

    def __aiter__(self) -> AsyncIterator[T]:
        return self

    async def __anext__(self) -> T:
        position = self._position
        if self._items is None:
            self._items = _after(*await in_thread(position.start, self._source))
        if position.must_wait:
            await in_thread(position.advance)
        else:
            position.advance(may_save=False)
        try:
            item = await anext(self._items)
        except StopAsyncIteration:
            await in_thread(position.finish)
            raise
        position.enter(item)
        return item


async def _after(items: object, skipped: int) -> AsyncIterator[Any]:
    if inspect.isawaitable(items):
        items = await items
    if not isinstance(items, AsyncIterable):
        for item in islice(_iterable(items), skipped, None):
            yield item
        return
    async for item in items:
        skipped -= 1
        if skipped < 0:
            yield item


def _iterable(items: object) -> Iterable[Any]:
    if not isinstance(items, Iterable):
        raise StepError(f"iterate needs an iterable, or a function that returns one, got {items!r}")
    return items
