"""Injected parameters: middleware supplies them for each job, and callers do not pass them."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from typing import TYPE_CHECKING, Any

from taskmq.base.introspection.signatures import signature_of
from taskmq.errors import ConfigError
from taskmq.jobs.active_job import injected_values

if TYPE_CHECKING:
    from .middleware import Middleware
    from .task import Task

__all__ = ["INJECTED", "Injection", "injection_of", "marked_parameters", "without_parameters"]


class _Injected:
    def __repr__(self) -> str:
        return "INJECTED"


INJECTED: Any = _Injected()
"""The default value that marks a parameter as injected.

Type checkers then accept a call without it, and so does a process that lacks the middleware.

>>> @app.task
... def reindex(doc_id: int, *, db: Session = INJECTED) -> None: ...
>>> reindex.delay(7)
"""


class Injection:
    """The injected parameters of one task, and the middleware that supplies them."""

    def __init__(
        self,
        task: Task[..., Any],
        parameters: Sequence[inspect.Parameter],
        suppliers: Mapping[str, Middleware | None],
    ) -> None:
        self.names = frozenset(suppliers)
        self._task = task
        self._parameters = parameters
        self._middleware = list({id(m): m for m in suppliers.values() if m is not None}.values())
        self._unsupplied = [name for name, supplier in suppliers.items() if supplier is None]
        self._positional = [
            (position, parameter)
            for position, parameter in enumerate(parameters)
            if parameter.name in suppliers and parameter.kind is not parameter.KEYWORD_ONLY
        ]

    def check_supplied(self) -> None:
        """Raise `ConfigError` if no middleware supplies a parameter that is marked `INJECTED`."""
        if self._unsupplied:
            raise ConfigError(
                f"task {self._task.name!r}: nothing supplies the injected parameter "
                f"{self._unsupplied[0]!r}; declare that dependency, and start the worker from "
                "the module that adds the framework integration or middleware"
            )

    def check_not_passed(self, keywords: Collection[str]) -> None:
        """Raise ``TypeError`` if a caller passes an injected parameter."""
        if passed := self.names.intersection(keywords):
            raise TypeError(
                f"{self._task.name}: parameter {min(passed)!r} is injected in the worker; "
                "do not pass it"
            )

    def call(self, stack: ExitStack, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Call the task with its injected values. Their teardown is left on ``stack``."""
        self.check_supplied()
        keywords = dict(kwargs)
        for middleware in self._middleware:
            keywords.update(middleware.provide(self._task, stack))
        injected_values.set([keywords[name] for name in self.names if name in keywords])
        return self._task._taskmq_spec.body(*self._positions(args, keywords), **keywords)

    async def acall(
        self, stack: AsyncExitStack, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Any:
        """`call` for an ``async def`` task."""
        self.check_supplied()
        keywords = dict(kwargs)
        for middleware in self._middleware:
            keywords.update(await middleware.aprovide(self._task, stack))
        injected_values.set([keywords[name] for name in self.names if name in keywords])
        return await self._task._taskmq_spec.body(*self._positions(args, keywords), **keywords)

    def _positions(self, args: Sequence[Any], keywords: dict[str, Any]) -> list[Any]:
        """Move the injected values that cannot be passed by keyword into the positional ones."""
        merged = list(args)
        for position, parameter in self._positional:
            if parameter.kind is parameter.POSITIONAL_ONLY:
                merged += [each.default for each in self._parameters[len(merged) : position]]
            elif len(merged) <= position:
                break
            merged.insert(position, keywords.pop(parameter.name))
        return merged


def marked_parameters(task: Task[..., Any]) -> list[str]:
    """The parameters whose default is `INJECTED`."""
    parameters = task._taskmq_spec.declared_signature.parameters
    return [name for name, parameter in parameters.items() if parameter.default is INJECTED]


def injection_of(task: Task[..., Any], middleware: Collection[Middleware]) -> Injection | None:
    """Find the task's injected parameters. Raises `ConfigError`."""
    parameters = task._taskmq_spec.declared_signature.parameters
    suppliers: dict[str, Middleware | None] = dict.fromkeys(marked_parameters(task))
    for each in middleware:
        for name in each.injects(task):
            found, supplier = parameters.get(name), type(each).__name__
            if found is None or found.kind in (found.VAR_POSITIONAL, found.VAR_KEYWORD):
                raise ConfigError(
                    f"{supplier} injects {name!r}, which is not a named parameter of task "
                    f"{task.name!r}"
                )
            if (other := suppliers.get(name)) is not None:
                raise ConfigError(
                    f"task {task.name!r}: both {type(other).__name__} and {supplier} inject "
                    f"{name!r}; remove one of them"
                )
            suppliers[name] = each
    return Injection(task, list(parameters.values()), suppliers) if suppliers else None


def without_parameters(function: Callable[..., Any], names: Collection[str]) -> Callable[..., Any]:
    """A stand-in for introspection: ``function`` as it would be without these parameters."""
    signature = signature_of(function)
    kept = [parameter for name, parameter in signature.parameters.items() if name not in names]

    def stand_in() -> None: ...

    vars(stand_in).update(__wrapped__=function, __signature__=signature.replace(parameters=kept))
    return stand_in
