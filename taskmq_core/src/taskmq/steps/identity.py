"""Give each operation of a run the key under which an earlier run has recorded it.

A key is the operation's kind, its scope, its occurrence in that scope and its name. Concurrent
callers reach a name in a different order each time, so a coroutine that shares its first name
with another gets a scope of its own. `taskmq.steps.matching` covers the first steps themselves.
"""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Protocol

from taskmq.codec import Payload
from taskmq.errors import StepError
from taskmq.transport.documents.step_records import Kind, Step

__all__ = ["Keys", "Scope", "active_scope", "check_name", "label_of"]

MAX_NAME_LENGTH = 200


class SavedState(Protocol):
    """See `taskmq.steps.loop_state.LoopState`."""

    owner: object
    live: dict[object, object]

    def watch(self) -> Callable[[], Payload | None]: ...

    def restore(self, payload: Payload) -> None: ...


@dataclass(eq=False)
class Scope:
    """An item of an iteration, or a concurrent branch. Its steps are counted apart."""

    owner: Keys
    label: Callable[[], str]
    """Identifies the scope. It is computed only for scopes that have steps."""
    outer: Scope | None
    on_first_step: Callable[[], bool] | None = None
    """Called before the first new step in this scope. Returns whether to save before it runs."""
    item: Scope | None = None
    """For a branch: the item that it is in. The branch and its steps end with that."""
    is_open: bool = True
    states: dict[str, SavedState] = field(default_factory=dict)
    """Those of this item's loop and of the loops around it, by key."""
    counts: dict[tuple[Kind, str], int] = field(default_factory=dict)
    keys: list[str] = field(default_factory=list)


active_scope: ContextVar[Scope | None] = ContextVar("taskmq_scope", default=None)


class Keys:
    """The keys of one run."""

    def __init__(self) -> None:
        self._counts: dict[tuple[Kind, str], int] = {}
        self.open_states: set[SavedState] = set()
        """Those of the loops that have not ended."""
        self._lock = threading.Lock()

    def next(self, kind: Kind, name: str) -> str:
        """The key of the next occurrence of an operation."""
        scope = self.scope
        counts = self._counts if scope is None else scope.counts
        with self._lock:
            occurrence = counts[kind, name] = counts.get((kind, name), 0) + 1
        key = f"{kind}:{'' if scope is None else scope.label()}:{occurrence}:{name}"
        if scope is not None:
            scope.keys.append(key)
        return key

    @property
    def scope(self) -> Scope | None:
        """The innermost scope that the caller is inside."""
        scope = active_scope.get()
        while scope is not None and not (scope.item or scope).is_open:
            scope = scope.outer
        return scope if scope is not None and scope.owner is self else None

    def enter_scopes(self) -> bool:
        """Tell the caller's scopes of a new step. Returns whether to save before it runs."""
        must_save, scope = False, self.scope
        while scope is not None:
            if scope.on_first_step is not None:
                must_save |= scope.on_first_step()
                scope.on_first_step = None
            scope = scope.outer
        return must_save

    def open_branch(self, first_key: str, step: Step | None) -> None:
        """Give the caller a scope for its later operations, if another has used the name of its
        first one. ``step`` is the record of that; version 0.2.0 had no branches."""
        if first_key.split(":", 3)[2] == "1" or (step is not None and step.inputs is None):
            return
        outer, label = self.scope, label_of(first_key.encode())
        branch = Scope(self, lambda: label, outer)
        if outer is not None:
            branch.item, branch.keys = outer.item or outer, outer.keys
            branch.states = outer.states
        active_scope.set(branch)


def label_of(data: bytes) -> str:
    """The part of a key that stands for its scope."""
    return hashlib.blake2b(data, digest_size=8).hexdigest()


def check_name(what: str, name: object) -> None:
    """Raises `StepError` unless every store can keep the name."""
    if not (isinstance(name, str) and 0 < len(name) <= MAX_NAME_LENGTH and name.isprintable()):
        raise StepError(
            f"{what} must be printable text of 1 to {MAX_NAME_LENGTH} characters, got {name!r}"
        )
