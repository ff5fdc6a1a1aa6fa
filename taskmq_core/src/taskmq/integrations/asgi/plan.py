"""A task's dependency graph, compiled to a flat list of steps that each job runs in order."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import AsyncExitStack, ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from taskmq.errors import ConfigError

from .providers import Provider

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

__all__ = ["Plan", "PlanBuilder", "name_of"]

Inputs = Mapping[str, int]
"""For each parameter, the index of the step that makes its value."""


class Plan:
    """Makes the injected values of one job. Teardown goes onto the job's stack."""

    def __init__(self, steps: list[tuple[Provider, Inputs]], outputs: Inputs) -> None:
        self._steps = steps
        self._outputs = outputs

    def resolve(self, stack: ExitStack, loop: AbstractEventLoop | None) -> dict[str, Any]:
        values: list[Any] = []
        for provider, inputs in self._steps:
            values.append(provider.enter(stack, _pick(inputs, values), loop))
        return _pick(self._outputs, values)

    async def aresolve(self, stack: AsyncExitStack) -> dict[str, Any]:
        values: list[Any] = []
        for provider, inputs in self._steps:
            values.append(await provider.aenter(stack, _pick(inputs, values) if inputs else {}))
        return _pick(self._outputs, values)


class PlanBuilder:
    """Collects the steps of a `Plan`, and names the path to a dependency in errors."""

    def __init__(self, task: str) -> None:
        self.shared: dict[Hashable, int] = {}
        """The steps whose value a job reuses, by a key that the framework chooses."""
        self._task = task
        self._steps: list[tuple[Provider, Inputs]] = []
        self._path: list[tuple[Hashable, str]] = []

    def add(self, provider: Provider, inputs: Inputs | None = None) -> int:
        """Append a step and return its index."""
        self._steps.append((provider, inputs or {}))
        return len(self._steps) - 1

    def build(self, outputs: Inputs) -> Plan:
        return Plan(self._steps, outputs)

    @contextmanager
    def visiting(self, key: Hashable, label: str) -> Iterator[None]:
        """Compile a dependency's parameters inside this. Raises `ConfigError` for a cycle."""
        is_cycle = any(key == seen for seen, _ in self._path)
        self._path.append((key, label))
        if is_cycle:
            raise self.error("depends on itself; break the cycle")
        yield
        self._path.pop()

    def error(self, problem: str) -> ConfigError:
        """An error about the dependency that is being visited."""
        path = " -> ".join(label for _, label in self._path)
        return ConfigError(f"task {self._task!r}: dependency {path} {problem}")


def name_of(function: Callable[..., Any]) -> str:
    """The name of a provider, for errors."""
    function = getattr(function, "func", function)
    return getattr(function, "__name__", type(function).__name__)


def _pick(inputs: Inputs, values: list[Any]) -> dict[str, Any]:
    return {name: values[index] for name, index in inputs.items()}
