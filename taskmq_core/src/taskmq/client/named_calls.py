"""Apply the rules that workers have declared to calls of tasks that this process does not have."""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

import msgspec

from taskmq.base.deadlines import within
from taskmq.call import Call
from taskmq.config import Config
from taskmq.errors import ConfigError, TransportError, TransportUnavailable
from taskmq.jobs.active_job import without_retries
from taskmq.jobs.envelope import PendingRules
from taskmq.jobs.limits import MERGING_KEYS, KeyFormatter, render
from taskmq.jobs.options import OPTION_NAMES
from taskmq.jobs.policy import TaskPolicy
from taskmq.tasks.task import FunctionTask
from taskmq.transport import Transport
from taskmq.transport.documents.declarations import (
    DECLARED_OPTIONS,
    KIND,
    RULE_OPTIONS,
    Argument,
    Declaration,
    QueueRules,
    jobs_with_pending_rules,
)

from .job_limits import final_arguments, parse_cost

__all__ = ["MAX_NAMES", "DeclarationCache", "DeclaredRules", "TaskByName", "TaskFromDeclaration"]

R = TypeVar("R")

logger = logging.getLogger("taskmq.app")

MAX_AGE = 5.0
"""Seconds for which a declaration is used without reading it again."""
MAX_AGE_OF_MISS = 1.0
READ_TIMEOUT = 2.0
MAX_NAMES = 1000
"""The size of each cache by task name. It is bounded because programs can generate task names."""
OWN_OPTIONS = ("queue", "eta", *(name for name in DECLARED_OPTIONS if name in OPTION_NAMES))
"""The options of a call that change which of its task's rules apply."""
UNUSED_TEMPLATE = "{key}"
"""Stands for a template in a policy. Each call gets its key as an option."""


class TaskByName(FunctionTask[..., Any]):
    """The task of a call by name, before its declaration has been looked up."""

    def __init__(self, name: str) -> None:
        super().__init__(_any_arguments, name=name)


class TaskFromDeclaration(FunctionTask[..., Any]):
    """A task with the rules that a worker has declared."""

    def __init__(self, name: str, policy: TaskPolicy, queues: Mapping[str, QueueRules]) -> None:
        super().__init__(_any_arguments, name=name, policy=policy)
        self.queues = queues


def _any_arguments(*args: object, **kwargs: object) -> None:
    """The signature of a task that runs elsewhere."""


class DeclaredRules:
    """One declaration. Raises `ConfigError` if it is invalid. With ``is_postponed``, calls get only
    the queue, and leave the other rules to a worker."""

    def __init__(self, name: str, declaration: Declaration, *, is_postponed: bool = False) -> None:
        self._name = name
        self._queues = declaration.queues
        self._queue = declaration.usual_queue
        self._rules = rules = None if is_postponed else declaration.rules
        self._options = {} if rules is None else rules.options()
        self._templates = {
            option: self._options[option] for option in RULE_OPTIONS if option in self._options
        }
        self._tasks: dict[frozenset[str], TaskFromDeclaration] = {}
        self.is_ordered = self._task_without(frozenset()).policy.ordered

    def apply(self, call: Call[R], without: str | None = None) -> Call[R]:
        """The call with the declared rules. A rule whose key cannot be computed here is left to a
        worker that has the task. Raises `ConfigError` for a bad cost."""
        for template in () if self._rules is None else self._rules.costs:
            if (cost := self._key("cost", template, call)) is not None:
                parse_cost(f"{self._name}: cost", template, cost)
        keys: dict[str, Any] = {}
        left_out = set()
        for option, template in self._templates.items():
            if getattr(call.with_, option) is None:
                keys[option] = None if option == without else self._key(option, template, call)
                if keys[option] is None:
                    left_out.add(option)
        declared = () if self._rules is None else self._rules.scope_headers
        scope = tuple(sorted({*call.scope_headers, *declared}))
        pending = None
        if self._rules is None or left_out - {without}:
            own = tuple(name for name in OWN_OPTIONS if getattr(call.with_, name) is not None)
            pending = PendingRules(own, tuple(sorted({*scope, *call.unscoped_headers})))
        if call.with_.eta is not None:  # the task's expiry could pass before the job is due
            left_out.add("expires")
        return msgspec.structs.replace(
            call,
            task=self._task_without(frozenset(left_out)),
            with_=call.with_.changed(keys) if keys else call.with_,
            scope_headers=scope,
            pending_rules=pending,
        )

    def templates_for(self, call: Call[Any]) -> dict[str, str]:
        """Those of the keys that the call does not set itself, by option."""
        return {k: v for k, v in self._templates.items() if getattr(call.with_, k) is None}

    def _task_without(self, left_out: frozenset[str]) -> TaskFromDeclaration:
        if left_out not in self._tasks:
            options = dict(self._options)
            options.update(dict.fromkeys(self._templates, UNUSED_TEMPLATE))
            unused = {name for key in left_out for name in RULE_OPTIONS.get(key, (key,))}
            used = {k: v for k, v in options.items() if k not in unused}
            policy = TaskPolicy(queue=self._queue, **used)
            self._tasks[left_out] = TaskFromDeclaration(self._name, policy, self._queues)
        return self._tasks[left_out]

    def _key(self, option: str, template: str, call: Call[Any]) -> str | None:
        parameters = () if self._rules is None else self._rules.parameters
        arguments, is_merging = _named(parameters, *final_arguments(call)), option in MERGING_KEYS
        try:
            key = render(option, template, arguments, is_merging=is_merging, formatter=FORMATTER)
        except ConfigError:
            return None
        return None if "\0" in key else key


def _named(
    parameters: Iterable[Argument], args: Sequence[object], kwargs: Mapping[str, object]
) -> dict[str, object]:
    values = dict(kwargs)
    for each in parameters:
        if each.position is not None and each.position < len(args):
            values[each.name] = args[each.position]
        elif each.name not in values and each.default is not None:
            values[each.name] = each.default
        if each.is_uuid and isinstance(value := values.get(each.name), str):
            with suppress(ValueError):
                values[each.name] = uuid.UUID(value)
    return values


class _StoredKeyFormatter(KeyFormatter):
    """Formats a template that comes from the store. A caller without the task's classes passes a
    dict in place of an object, so an attribute also names an item."""

    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        first, *attributes = field_name.split(".")
        value, used = super().get_field(first, args, kwargs)
        for part in attributes:
            name, bracket, items = part.partition("[")
            if name.startswith("_"):  # it could reach this process's globals
                raise AttributeError(name)
            value = value[name] if isinstance(value, Mapping) else getattr(value, name)
            value, _ = super().get_field(f"value{bracket}{items}", (), {"value": value})
        return value, used


FORMATTER = _StoredKeyFormatter()


class _Entry(NamedTuple):
    task: DeclaredRules
    is_stored: bool
    until: float


class DeclarationCache:
    """Reads declarations from the store. Thread-safe.

    The last known declaration is kept while the store is unavailable, and if it loses its data.
    """

    def __init__(self, config: Config, store: Callable[[], Transport | None]) -> None:
        self._store = store
        self._timeout = min(READ_TIMEOUT, config.publish_timeout / 2)
        self._works_in_outages = config.spool is not None or config.outbox is not None
        self._entries: dict[str, _Entry] = {}

    def cached(self, name: str) -> DeclaredRules | None:
        """The task's declaration, unless that has to be read. It does no I/O."""
        entry = self._entries.get(name)
        return entry.task if entry is not None and time.monotonic() < entry.until else None

    def get(self, name: str) -> DeclaredRules:
        """The task's declaration, which has no rules if there is none."""
        if (task := self.cached(name)) is not None:
            return task
        last = self._entries.get(name) or _Entry(DeclaredRules(name, Declaration()), False, 0.0)
        is_final = False
        try:
            was_missing = name in self._entries and not last.is_stored
            task, is_final = self._read(name, was_missing=was_missing)
            age = MAX_AGE if is_final else MAX_AGE_OF_MISS
        except TransportUnavailable:
            # Without a spool or an outbox, a submit only succeeds once the store is back.
            age = MAX_AGE if last.is_stored or self._works_in_outages else 0.0
        except (TransportError, ConfigError, msgspec.DecodeError) as error:
            logger.debug("a worker will apply the rules of task %s: %s", name, error)
            age = MAX_AGE
        if len(self._entries) >= MAX_NAMES:
            self._entries.clear()
        is_stored = is_final or last.is_stored
        entry = self._entries[name] = _Entry(task or last.task, is_stored, time.monotonic() + age)
        return entry.task

    def _read(self, name: str, *, was_missing: bool) -> tuple[DeclaredRules | None, bool]:
        """The declaration, and whether calls can apply it themselves. They cannot while they would
        overtake earlier calls that still wait for their rules."""
        with without_retries(), within(self._timeout):
            store = self._store()
            found = [] if store is None else store.documents(KIND, [name])
            if store is None or not found:
                return None, False
            declaration = msgspec.json.decode(found[0].data, type=Declaration)
            task = DeclaredRules(name, declaration)
            if was_missing and task.is_ordered and any(jobs_with_pending_rules(store, name)):
                return DeclaredRules(name, declaration, is_postponed=True), False
        return task, True
