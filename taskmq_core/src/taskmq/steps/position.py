"""How far an iteration has got, and whether its source still has the item at which it resumes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, NoReturn

from msgspec.structs import replace

from taskmq.codec import Payload, is_built_in
from taskmq.errors import EncodeError, MessageTooLarge, StepError
from taskmq.jobs.ids import new_id
from taskmq.transactions.base import CommitState, PendingCommit
from taskmq.transactions.drivers import is_in_transaction
from taskmq.transport.documents.step_records import ChildOutcome, Item, Step

from .commits import Held
from .cursors import plain_cursor, restore_cursor
from .identity import Scope, active_scope, label_of
from .inputs import describe, digest
from .item_writes import ItemWrites
from .journal import Journal
from .loop_state import EnclosingStates, LoopState
from .progress import Entry, Options, Progress
from .queries import Key, Query, Row, query_of

__all__ = ["SAVE_INTERVAL", "Entry", "Options", "Position"]

SAVE_INTERVAL = 3.0
"""Seconds between two saves of a cursor."""


class Position:
    """An item is finished when the loop asks for the next one, and counts once its writes have
    committed."""

    def __init__(self, journal: Journal, name: str, options: Options) -> None:
        chunks: object = options.chunks
        if chunks is not None and (type(chunks) is not int or chunks < 1):
            raise StepError(f"iterate({name!r}): chunks must be a positive integer, got {chunks!r}")
        self._state = LoopState(journal, name, options.state)
        self.key = journal.key("iterate", name)
        self.query: Query | None = None
        self._journal, self._name, self._options = journal, name, options
        self._outer = journal.keys.scope
        self._states = {} if self._outer is None else dict(self._outer.states)
        self._enclosing = EnclosingStates(journal, name, self._states, options.state)
        self._state.open(self._states.values())
        self._states[self.key] = self._state
        self._item_name = f"an item of iterate({name!r})"
        self._check_endings: Callable[[], None] = lambda: None
        check = None if options.cursor is None else journal.result_type(options.cursor)
        self._hint = None if check is None or check.hint is None else check
        """Set if the cursor function's annotation names a type to restore."""
        self._what = f"the cursor of {name!r}"
        self._step = Step(kind="iterate", name=name, number=0, at=0.0)
        self._progress = Progress(0, None, is_committed=True)
        self._scope: Scope | None = None
        self._to_skip = 0
        self._is_verified = True
        self._chunk: list[Row] = []
        self.writes = ItemWrites(journal.commits, options.session)
        self._held: Held | None = None
        self._labels: Counter[str] = Counter()
        self._has_advanced = False
        self._saved_at = journal.context.clock.monotonic()

    # -- the source --------------------------------------------------------------------------

    def start(self, source: object) -> object:
        """The source of the remaining items, which may be awaitable. Pass it to `open`."""
        journal, cursor = self._journal, self._options.cursor
        step = journal.records.steps.get(self.key)
        self._step = step or journal.begin("iterate", self._name)
        self._progress = Progress(self._step.count, None, self._step.is_done, is_committed=True)
        self._state.begin()
        self._enclosing.begin()
        self._restore_state()
        if self._step.is_done:
            return ()
        if cursor is None:
            return source() if callable(source) else source
        if not callable(source):
            raise StepError(
                f"iterate({self._name!r}, ..., cursor=...) needs a function that takes the last "
                f"cursor, or None, and returns the items after it; got a {type(source).__name__}"
            )
        if self._step.by_key:
            self._reject("was recorded without cursor=")
        return source(self._decode(self._step.value, self._step.types, self._hint))

    def _restore_state(self) -> None:
        step = self._step
        self._enclosing.restore(step.changed_states or {})
        if step.state is not None:
            self._state.restore(step.state)
        self._copy_states(self._progress)

    def _copy_states(self, progress: Progress) -> None:
        progress.state = self._state.copy()
        progress.changed_states = self._enclosing.changes()

    def open(self, items: object) -> None:
        """Choose how to resume: by the function's cursor, by a query's key, or by position."""
        if self._step.is_done:
            return
        step, session = self._step, self._options.session
        query = self.query = query_of(items, session)
        if query is not None:
            self.writes.session, self.writes.reads_query = query.session, True
        is_plain = is_in_transaction(session) is not None
        if session is not None and query is None and not is_plain:
            raise StepError(
                f"iterate({self._name!r}): session= is for a SQLAlchemy select, or is the plain "
                f"database connection that the loop writes on; got a {type(session).__name__}"
            )
        if is_plain:
            self._journal.commits.watch.keep([session])
        if self._options.cursor is not None:
            return
        order = self._digest([] if query is None else list(map(tuple, query.columns)))
        if step.by_key and step.inputs != order:
            self._reject("has another order or source than when it was recorded")
        if query is not None and query.columns and (step.by_key or not self._has_started()):
            self._step = replace(step, by_key=True, inputs=order)
            self._progress.mark = self._decode(step.value, step.types)
        else:
            self._to_skip, self._is_verified = step.count, False

    def _has_started(self) -> bool:
        """Version 0.2.0 recorded the steps of the first item before the iteration itself."""
        return self.key in self._journal.records.steps or self._has_records_at(0)

    def _has_records_at(self, count: int) -> bool:
        """Whether the item at this position has a recorded step."""
        label = self._label(count, ())
        return any(key.split(":", 2)[1] == label for key in self._journal.records.steps)

    def unfinished_rows(self) -> Entry | None:
        """Position the query, and return the item whose steps an earlier run has begun. Those steps
        may have changed its rows, so that the query no longer finds them."""
        query, step = self.query, self._step
        if query is None or not step.by_key:
            return None
        ids = self._recorded_ids()
        if step.item is None or not step.item.has_steps:
            query.resume(self._progress.mark, step.count, ids)
            return None
        keys = self._decode(step.item.keys, step.item.types)
        query.resume(keys[-1], step.count + len(keys), ids)
        wanted = [key[-query.id_size :] for key in keys]
        found = {query.id_of(row): row.item for row in query.reload(wanted)}
        fail = partial(self._skip_and_fail, keys)
        items = [
            found[each] if each in found else query.deleted_item(each, fail) for each in wanted
        ]
        self._progress.has_steps = True
        return Entry(items if self._options.chunks else items[0], keys)

    def _skip_and_fail(self, keys: Sequence[object]) -> NoReturn:
        count, last = self._step.count + len(keys), self._progress
        self._progress = Progress(
            count, keys[-1], state=last.state, changed_states=last.changed_states, is_committed=True
        )
        self._journal.advance(self.key, partial(self._put, self._progress), ())
        error = StepError(
            f"iterate({self._name!r}) cannot finish the steps of a row that was deleted: only its "
            "primary key is left. Replay the job to continue after it"
        )
        raise self._journal.reject("sequence_changed", error)

    def _recorded_ids(self) -> list[Key] | None:
        outcomes = self._journal.records.outcome_of(self._step)
        if outcomes is None:
            return None
        types, ids = self._journal.decode(outcomes[0].result)
        return [restore_cursor(each, types) for each in ids]

    def _record_ids(self) -> None:
        """Store the primary keys of a query's rows once, unless there are too many."""
        query = self.query
        if query is not None and query.ids:
            ids, query.ids = [plain_cursor(each) for each in query.ids], None
            with suppress(MessageTooLarge):
                payload = self._journal.encode(self._what, [ids[0][1], [each for each, _ in ids]])
                self._step = replace(self._step, outcome=self._step.outcome or new_id())
                self._journal.put_outcome(self._step, [ChildOutcome(payload)])

    def push(self, item: object, key: object = None) -> Entry | None:
        """Take the source's next item. Returns the entry that it completes, if any."""
        if self._to_skip:
            self._to_skip -= 1
            if not self._to_skip:
                self._progress.mark = describe(item)
                self._restore_state()  # a generator may have counted the skipped items again
            return None
        cursor = self._options.cursor
        mark = cursor(item) if cursor else key if self._step.by_key else describe(item)
        if not self._is_verified:
            self._verify([mark])
        if self._options.chunks is None:
            return Entry(item, [mark])
        self._chunk.append(Row(item, mark))  # type: ignore[arg-type]  # any mark
        return self.flush() if len(self._chunk) == self._options.chunks else None

    def flush(self) -> Entry | None:
        """The items that were pushed since the last entry, at the end of a chunk or the source."""
        if not self._is_verified:
            self._verify([])
        rows, self._chunk = self._chunk, []
        return Entry([row.item for row in rows], [row.key for row in rows]) if rows else None

    def _verify(self, following: Sequence[object]) -> None:
        """The loop may have changed a finished item, so the one after it is proof too."""
        self._is_verified, step = True, self._step
        if step.item is not None and following and self._digest(following[0]) == step.item.inputs:
            self._progress.has_steps = step.item.has_steps
            return
        is_same = not self._to_skip and step.inputs == self._digest(self._progress.mark)
        has_steps = step.item is not None and step.item.has_steps
        is_begun = has_steps and (not step.count or self._has_records_at(step.count))
        if (step.inputs and not is_same) or is_begun:
            self._reject(f"has other items than when it was interrupted after {step.count:,}")

    def _reject(self, problem: str) -> NoReturn:
        error = StepError(
            f"iterate({self._name!r}) {problem}, so it cannot resume. Pass the query itself, "
            "without iterator() or scalars(), and with distinct() if it has joins; or pass "
            "cursor=, or get the list from a step. "
            f"To start the loop again, replay the job with from_step={self._name!r}"
        )
        raise self._journal.reject("sequence_changed", error)

    # -- items -------------------------------------------------------------------------------

    def adopt_branch(self) -> None:
        """The caller may have opened a branch since this object was made."""
        self._outer = self._journal.keys.scope

    def enter(self, entry: Entry) -> None:
        """Begin an item."""
        progress = self._progress
        progress.entry = entry
        self._check_endings = self._journal.watch_endings(self._item_name)
        label = cache(partial(self._distinct_label, progress.count, entry))
        self._scope = Scope(self._journal.keys, label, self._outer, self._before_first_step)
        self._scope.states = self._states
        active_scope.set(self._scope)

    @property
    def must_record_item(self) -> bool:
        """A row that the loop takes out of its query would be missing from the state after a crash,
        unless the row is loaded again as for its steps."""
        progress = self._progress
        if not self._step.by_key or progress.has_steps:
            return False
        has_state = progress.state is not None and bool(progress.state.value or not progress.count)
        return has_state or (
            self._enclosing.has_values if progress.count else bool(self._enclosing)
        )

    def record_item(self) -> None:
        if self._journal.keys.enter_scopes():
            self._journal.save()

    def _distinct_label(self, count: int, entry: Entry) -> str:
        """Items may have equal cursors, and the steps of one stay until its writes commit."""
        label = self._label(count, entry.marks)
        if self._held is None:
            self._labels.clear()
        self._labels[label] += 1
        repeats = self._labels[label] - 1
        return label_of(f"{label}{repeats}".encode()) if repeats else label

    def _label(self, count: int, marks: Sequence[Any]) -> str:
        if self._step.by_key and self.query is not None:
            marks = [plain_cursor(key[-self.query.id_size :])[0] for key in marks]
        elif self._options.cursor is None:
            marks = [count, count + (self._options.chunks or 1)]
        return self._label_of([marks[0], marks[-1]] if self._options.chunks else marks[0])

    def _label_of(self, value: object) -> str:
        encode = self._journal.runtime.codecs.encode_untagged
        try:
            _, (data,) = encode([value])
        except EncodeError:
            _, (data,) = encode([plain_cursor(value)[0]])
        return label_of(self.key.encode() + data)

    def _before_first_step(self) -> bool:
        """Record the item. Returns whether that has to be saved before the step runs: the step may
        take the item out of its source, and then be interrupted."""
        progress, journal = self._progress, self._journal
        progress.has_steps = True
        if progress.is_committed:
            self._encode_states(progress)  # one that is too large fails before the step's effect
        if self._options.cursor is not None or not progress.is_committed:
            return False
        journal.advance(self.key, partial(self._put, progress), ())
        return self._step.by_key or self.key not in journal.records.steps

    def leave(self) -> None:
        """Leave an unfinished item. Its steps then end with the enclosing item."""
        self._state.close()
        if self._scope is not None:
            scope, self._scope = self._scope, None
            scope.is_open = False
            if self._outer is not None:
                self._outer.keys += scope.keys

    @property
    def may_block(self) -> bool:
        """Whether `advance` has to take the journal's lock."""
        has_steps = self._scope is not None and bool(self._scope.keys)
        return has_steps or self._journal.commits.has_ended()

    def advance(self) -> None:
        """Finish the current item, if there is one."""
        scope, done = self._scope, self._progress
        if scope is None or done.entry is None:
            return
        self._check_endings()
        scope.is_open, self._scope, self._has_advanced = False, None, True
        marks = done.entry.marks
        self._set_progress(Progress(done.count + len(marks), marks[-1], finished_steps=scope.keys))

    def finish(self) -> None:
        """Record that there are no more items."""
        self._state.close()
        if not self._progress.is_done:
            self._set_progress(Progress(self._progress.count, self._progress.mark, is_done=True))
            self._journal.save()

    def _set_progress(self, progress: Progress) -> None:
        commits = self._journal.commits
        self._copy_states(progress)
        pending = self.writes.pending()
        if commits.has_ended():
            self._journal.release()
        earlier, self._progress = self._progress, progress
        waiting: list[PendingCommit] = []
        if self._held is not None:
            waiting = [each for each in self._held.commits if each.state is CommitState.OPEN]
        waiting = list(dict.fromkeys([*waiting, *pending]))
        if not waiting:
            self._held = None
            self._commit(progress)
        elif (
            self._held is not None and commits.is_last(self._held) and self._held.commits == waiting
        ):
            earlier.finished_steps += progress.finished_steps
            progress.finished_steps = earlier.finished_steps
            self._held.action = partial(self._commit, progress)
        else:
            self._held = Held(waiting, partial(self._commit, progress))
            commits.held.append(self._held)

    def _commit(self, progress: Progress) -> None:
        progress.is_committed = True
        is_outdated = progress is not self._progress and self._progress.is_committed
        latest = self._progress if is_outdated else progress
        self._journal.advance(self.key, partial(self._put, latest), progress.finished_steps)

    # -- saving ------------------------------------------------------------------------------

    @property
    def saves_after_reading(self) -> bool:
        """Whether the next item is read before a save, so that a resumption can check it."""
        return self._options.cursor is None and not self._step.by_key

    @property
    def is_save_due(self) -> bool:
        if not self._has_advanced:
            return False
        context = self._journal.context
        restarts = context._runtime.config.restart_after_steps
        if context.is_stopping or restarts or self._options.chunks:
            return True
        return context.clock.monotonic() - self._saved_at >= SAVE_INTERVAL

    def save(self) -> None:
        """Save the position, and suspend the job at shutdown."""
        journal = self._journal
        journal.save()
        self._saved_at = journal.context.clock.monotonic()
        if journal.context.is_stopping or journal.restarts_now:
            journal.restart()

    def _put(self, progress: Progress) -> None:
        if progress.is_done:
            self._journal.put_outcome(self._step, None)
        else:
            self._record_ids()
        step, entry = self._step, progress.entry
        step = replace(step, count=progress.count, is_done=progress.is_done, item=None)
        self._encode_states(progress)
        step = replace(step, state=progress.encoded_state, changed_states=progress.encoded_changes)
        if self.saves_after_reading:
            step = replace(step, inputs=self._digest(progress.mark) if progress.count else b"")
            if entry is not None:
                item = Item(has_steps=progress.has_steps, inputs=self._digest(entry.marks[0]))
                step = replace(step, item=item)
        elif progress.mark is not None or progress.count > self._step.count:
            value, types = self._encode(progress.mark, self._hint)
            step = replace(step, value=value, types=types)
        if step.by_key and entry is not None and progress.has_steps:
            keys, types = self._encode(entry.marks)
            step = replace(step, item=Item(has_steps=True, keys=keys, types=types))
        self._journal.put(self.key, step)

    def _encode_states(self, progress: Progress) -> None:
        if progress.state is not None:
            progress.encoded_state = progress.encoded_state or self._state.encode(progress.state)
        if progress.encoded_changes is None:
            progress.encoded_changes = self._enclosing.encode(progress.changed_states)

    def _encode(self, cursor: object, hint: object = None) -> tuple[Payload, object]:
        has_tags = is_built_in(self._journal.context.envelope.codec)
        value, types = plain_cursor(cursor, has_tags=has_tags) if hint is None else (cursor, None)
        return self._journal.encode(self._what, value, hint), types

    def _decode(self, payload: Payload | None, types: object, hint: object = None) -> Any:
        return restore_cursor(self._journal.decode(payload, None if types else hint), types)

    def _digest(self, description: object) -> bytes:
        return digest(self._journal.context.id, description)
