"""One call of ``step``: find its record, or run its function and record the value."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from msgspec.structs import replace

from taskmq.codec import Payload
from taskmq.errors import EncodeError, MessageError, StepError
from taskmq.transactions.base import Transaction, current_caller
from taskmq.transactions.watch import Snapshot, split_atomic, written_between
from taskmq.transport.documents.step_records import Step

from .definitions import Invocation, active_step
from .handles import has_handles, with_handles, without_handles
from .inputs import bound_values, digests
from .journal import Journal

__all__ = ["StepCall"]


class StepCall:
    """Call `start`, and then `recorded_value` or `run`. A coroutine does what `run` does in parts.

    ``caller`` identifies the thread or the asyncio task, and ``branch`` that task across runs.
    """

    def __init__(
        self,
        journal: Journal,
        name: str,
        function: Callable[..., object],
        args: Sequence[object],
        kwargs: Mapping[str, object],
        caller: int,
        branch: str = "",
    ) -> None:
        given: object = function
        if not callable(given):
            raise StepError(
                f"step {name!r} needs a function and its arguments, as in "
                f"step({name!r}, charge, order), got {function!r}"
            )
        self.key = journal.key("step", name)
        self._journal, self._name = journal, name
        self._function, self._args, self._kwargs = function, args, kwargs
        self._hint = journal.result_type(function)
        self._inputs = [*args, *kwargs.values(), *bound_values(function)]
        inputs = digests(journal.context.id, [branch, *self._inputs])
        self._invocation = Invocation(inputs, caller)
        self.atomic = split_atomic(function)
        """Set if the function has Django's ``atomic`` as its decorator."""
        self._step: Step | None = None
        self._given: list[Transaction] = []
        self._before: Snapshot = {}
        self._written: list[Transaction] = []
        scope = journal.keys.scope
        states = {} if scope is None else scope.states
        # Beside concurrent code, a change could not be attributed to this step.
        self._states = {key: each for key, each in states.items() if each.owner is current_caller()}
        self._state_changes: dict[str, Callable[[], Payload | None]] = {}

    @property
    def uses_given_connection(self) -> bool:
        """After `find_writes`: whether the function was passed a connection that it wrote on."""
        return any(
            each.database is given.database for each in self._written for given in self._given
        )

    def may_set_up(self, transaction: Transaction) -> bool:
        """After `find_given`: whether the function could still send ``SET TRANSACTION``. The
        database is then not asked before the step, and its last answer stands. A driver that
        reports its statements is asked when the function sends one."""
        is_given = transaction in self._given
        is_empty = transaction.has_only_settings or (is_given and transaction.may_be_empty)
        return is_empty or transaction.reports_use

    def start(self) -> bool:
        """Whether the function has to run."""
        if must_run := not self.find():
            self.begin()
        return must_run

    def find(self) -> bool:
        """The first half of `start`: whether the step is recorded."""
        self.key = self._journal.find(self.key, self._invocation)
        return self.key in self._journal.records.steps

    def begin(self) -> None:
        """The second half, for a step that is not."""
        self._step = self._journal.begin("step", self._name, self._invocation)
        self._state_changes = {key: each.watch() for key, each in self._states.items()}

    def recorded_value(self) -> Any:
        """The value of an earlier run. What that has changed in a loop's state is restored."""
        step = self._journal.records.steps[self.key]
        for key, payload in (step.changed_states or {}).items():
            if key in self._states:
                self._states[key].restore(payload)
        return self._value_of(step)

    def run(self) -> Any:
        """Call the function in this thread, and `finish`. Its ``atomic`` decorator is applied to
        both, so that the record commits with the function's writes."""
        if self.atomic is None:
            return self._run(self._function)
        with self.atomic.block:
            value = self._run(self.atomic.plain)
        if not self._journal.is_recorded(self.key) and self._step is not None:
            self._journal.record(self.key, self._step)  # the function has asked for a rollback
        return value

    def _run(self, function: Callable[..., object]) -> Any:
        watch = self._journal.commits.watch
        given = self.find_given()
        self.find_connections()
        watch.ask(given=given, skip=self.may_set_up)
        self.watch()
        with self.running():
            value = function(*self._args, **self._kwargs)
        self.find_used_connections()
        self.note_use()
        watch.ask(self.key)
        return self.finish(value, connection=self.find_writes())

    def find_given(self) -> list[Transaction]:
        """The transactions of the connections, sessions and mapped objects among the inputs."""
        self._given = self._journal.commits.watch.add(self._inputs)
        return self._given

    def find_connections(self) -> None:
        """Call it before the function, from the task's own stack."""
        self._journal.commits.watch.find([self._function, *self._inputs])

    def find_used_connections(self) -> None:
        """The same after the function, which may have opened one."""
        self._journal.commits.watch.find_used(self.key, [self._function, *self._inputs])

    def watch(self) -> None:
        """Note the state of the open transactions before the function runs."""
        self._before = self._journal.commits.watch.snapshot()

    def note_use(self) -> None:
        """Call it after the function, before the databases are asked."""
        self.find_given()
        self._journal.commits.watch.note_use(self.key, self._inputs)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Mark the caller as inside this step."""
        check_endings = self._journal.watch_endings(f"step {self._name!r}", self.key)
        token = active_step.set((self._journal, self.key))
        try:
            yield
        finally:
            active_step.reset(token)
        check_endings()

    def find_writes(self) -> object | None:
        """Note the open transactions in which the function has written. Returns the connection to
        pass to `finish`."""
        commits = self._journal.commits
        commits.watch.assume_written(self.key)
        self._written = written_between(self._before, commits.watch.snapshot())
        return commits.connection_for(self._written)

    def finish(self, value: object, connection: object | None = None) -> Any:
        """Record the function's value, and return it as a replay would."""
        journal, written = self._journal, self._written
        if inspect.iscoroutine(value):
            value.close()
            raise StepError(f"step {self._name!r} is async: write await ctx.astep(...)")
        try:
            step = self._step = self._with_states(self._with_value(value))
            decoded = self._value_of(step)
        except MessageError as error:  # a retry would repeat the effect, and fail in the same way
            raise journal.reject("unencodable_step", error) from error
        if written:
            journal.record_with_commit(self.key, step, written, connection)
        else:
            journal.record(self.key, step)
        return decoded

    def _with_states(self, step: Step) -> Step:
        changed = {key: state for key, read in self._state_changes.items() if (state := read())}
        return replace(step, changed_states=changed) if changed else step

    def _with_value(self, value: object) -> Step:
        journal, what = self._journal, f"the value of step {self._name!r}"
        assert self._step is not None  # noqa: S101  # `start` has set it
        try:
            return replace(self._step, is_done=True, value=journal.encode(what, value, self._hint))
        except EncodeError:
            if not has_handles(journal.runtime.front_end, value):
                raise
            payload = journal.encode(what, without_handles(journal.runtime.front_end, value))
            return replace(self._step, is_done=True, value=payload, has_handles=True)

    def _value_of(self, step: Step) -> Any:
        if step.has_handles:
            return with_handles(self._journal.runtime.front_end, self._journal.decode(step.value))
        return self._journal.decode(step.value, self._hint)
