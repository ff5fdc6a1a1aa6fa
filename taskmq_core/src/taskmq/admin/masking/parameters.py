"""The names of a task's parameters, so that positional arguments can be masked by name."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from taskmq.base.introspection.signatures import signature_of

__all__ = [
    "UNNAMED",
    "Parameters",
    "TaskOwner",
    "all_parameter_names",
    "parameters_of",
    "signature_of_task",
    "task_names",
]

Kind = inspect.Parameter
POSITIONAL = (Kind.POSITIONAL_ONLY, Kind.POSITIONAL_OR_KEYWORD)
KINDS = (*POSITIONAL, Kind.VAR_POSITIONAL, Kind.KEYWORD_ONLY, Kind.VAR_KEYWORD)
UNNAMED = "possible secret"
"""Stands for the unknown name of a positional argument. Its last word makes it a secret name."""


class NamesArguments(Protocol):
    @property
    def named_signature(self) -> inspect.Signature: ...


class TaskWithSignature(Protocol):
    @property
    def _taskmq_spec(self) -> NamesArguments: ...


class TaskLookup(Protocol):
    @property
    def find(self) -> Callable[[str], TaskWithSignature | None]: ...
    def names(self) -> Sequence[str]: ...


class DeclaredFunctions(Protocol):
    """For tasks that wrap the functions that users declared; see `OperatorPorts`."""

    def declared_function(self, task: str) -> Callable[..., Any] | None: ...
    def task_names(self) -> list[str]: ...


class TaskOwner(Protocol):
    @property
    def tasks(self) -> TaskLookup: ...
    @property
    def operator_ports(self) -> DeclaredFunctions | None: ...


@dataclass(frozen=True)
class Parameters:
    """``rest`` is the name of ``*args``. All fields are empty for an unknown task."""

    positional: tuple[str, ...] = ()
    rest: str = ""
    names: tuple[str, ...] = ()
    secret_names: tuple[str, ...] = ()
    """``Config.secret_names`` of the worker that has declared the task."""
    binding: tuple[tuple[str, int, bool], ...] | None = None
    """Each parameter's name, its kind and whether it has a default; ``None`` if unknown."""

    def signature(self) -> inspect.Signature | None:
        """One that binds arguments as the task does."""
        if self.binding is None:
            return None
        return inspect.Signature(
            [
                Kind(name, KINDS[kind], default=None if has_default else Kind.empty)
                for name, kind, has_default in self.binding
            ]
        )

    def name_at(self, position: int) -> str:
        return self.positional[position] if position < len(self.positional) else self.rest

    def without(self, positions: Collection[int]) -> Parameters:
        """For the stored arguments of a job whose dependencies fill these positions."""
        left = tuple(name for n, name in enumerate(self.positional) if n not in positions)
        return replace(self, positional=left)


def parameters_of(runtime: TaskOwner, task: str) -> Parameters:
    signature = signature_of_task(runtime, task)
    found = [] if signature is None else list(signature.parameters.values())
    binding = ((x.name, KINDS.index(x.kind), x.default is not Kind.empty) for x in found)
    return Parameters(
        tuple(each.name for each in found if each.kind in POSITIONAL),
        next((each.name for each in found if each.kind is Kind.VAR_POSITIONAL), ""),
        tuple(each.name for each in found),
        binding=None if signature is None else tuple(binding),
    )


def task_names(runtime: TaskOwner) -> Sequence[str]:
    ports = runtime.operator_ports
    return runtime.tasks.names() if ports is None else ports.task_names()


def all_parameter_names(runtime: TaskOwner) -> set[str]:
    return {name for task in task_names(runtime) for name in parameters_of(runtime, task).names}


def signature_of_task(runtime: TaskOwner, name: str) -> inspect.Signature | None:
    """``None`` if the task is unknown, or its function cannot be inspected."""
    try:
        return _signature(runtime, name)
    except (TypeError, ValueError):
        return None


def _signature(runtime: TaskOwner, name: str) -> inspect.Signature | None:
    ports = runtime.operator_ports
    if ports is not None and (function := ports.declared_function(name)):
        return signature_of(function)
    task = runtime.tasks.find(name)
    return None if task is None else task._taskmq_spec.named_signature
