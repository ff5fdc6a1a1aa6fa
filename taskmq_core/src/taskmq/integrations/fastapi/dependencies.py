"""Compile a task's ``Depends`` parameters into a plan."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any, NamedTuple, get_args, get_origin
from weakref import WeakKeyDictionary

from fastapi import params
from fastapi.security import SecurityScopes
from pydantic.fields import FieldInfo
from starlette.background import BackgroundTasks
from starlette.datastructures import State
from starlette.requests import HTTPConnection
from starlette.responses import Response

from taskmq import ConfigError, Task
from taskmq.base.introspection.annotations import Unresolved, hints_of
from taskmq.base.introspection.signatures import signature_of
from taskmq.integrations.asgi.plan import Plan, PlanBuilder, name_of
from taskmq.integrations.asgi.providers import Provider, constant

__all__ = ["Compiler", "Dependency", "SharedValues", "lifespan_state", "task_dependencies"]

Dependency = Callable[..., Any]

REQUEST_TYPES = (HTTPConnection, Response, BackgroundTasks, SecurityScopes)


async def lifespan_state(connection: HTTPConnection) -> State:
    """A dependency for routes and tasks: the state that the application's lifespan has yielded.

    >>> def get_pool(state: Annotated[State, Depends(lifespan_state)]) -> Pool:
    ...     return state.pool
    """
    return connection.state


@dataclass
class SharedValues:
    """What the jobs of one process share."""

    state: dict[str, Any] = field(default_factory=dict)
    """The ASGI lifespan state."""
    lifespan_values: dict[Dependency, Any] = field(default_factory=dict)
    """The values of dependencies with ``scope="lifespan"``."""
    semaphores: WeakKeyDictionary[asyncio.AbstractEventLoop, dict[Any, asyncio.Semaphore]] = field(
        default_factory=WeakKeyDictionary
    )
    """For each loop, those of the ``Depends`` objects that have a ``max_concurrency``."""

    def lifespan_value(self, dependency: Dependency) -> Any:
        if dependency not in self.lifespan_values:
            raise ConfigError(
                f"the lifespan dependency {name_of(dependency)} has not been started: declare the "
                "task before the application starts, and use TestClient as a context manager"
            )
        return self.lifespan_values[dependency]


class Parameter(NamedTuple):
    """A parameter of a task or dependency. ``marker`` is its ``Depends()``, ``Header()``, etc."""

    name: str
    annotation: Any
    default: Any
    marker: params.Depends | FieldInfo | None


def parameters_of(function: Callable[..., Any]) -> Iterator[Parameter]:
    hints = hints_of(function, include_extras=True)
    for name, parameter in signature_of(function).parameters.items():
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            continue
        annotation = hints.get(name, Any)
        annotation = getattr(annotation, "__value__", annotation)  # a `type` statement
        extras = []
        if get_origin(annotation) is Annotated:
            annotation, *extras = get_args(annotation)
        markers = [
            each
            for each in (*extras, parameter.default)
            if isinstance(each, (params.Depends, FieldInfo))
        ]
        yield Parameter(name, annotation, parameter.default, markers[-1] if markers else None)


def task_dependencies(task: Task[..., Any]) -> list[str]:
    """The names of the task's parameters that have a ``Depends``."""
    return [each.name for each in _task_parameters(task) if isinstance(each.marker, params.Depends)]


def _task_parameters(task: Task[..., Any]) -> list[Parameter]:
    names = task._taskmq_spec.declared_signature.parameters
    if all(each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD) for each in names.values()):
        return []
    return list(parameters_of(task._taskmq_spec.function))


class Compiler:
    """Compiles the dependencies of one task."""

    def __init__(
        self, task: Task[..., Any], overrides: Mapping[Dependency, Dependency], shared: SharedValues
    ) -> None:
        self.lifespan_dependencies: list[Dependency] = []
        """After `compile`: the dependencies with ``scope="lifespan"`` that the task needs."""
        self._task = task
        self._overrides = overrides
        self._shared = shared
        self._plan = PlanBuilder(task.name)

    def compile(self) -> Plan:
        """Raises `ConfigError`."""
        outputs = {}
        for parameter in _task_parameters(self._task):
            hint = parameter.annotation
            if isinstance(parameter.marker, params.Depends):
                outputs[parameter.name] = self._step(parameter, parameter.marker)
            elif isinstance(hint, Unresolved) and "Depends(" in hint.annotation:
                raise ConfigError(f"task {self._task.name!r} {_unresolved(parameter)}")
            elif _is_request_type(hint):
                raise ConfigError(
                    f"task {self._task.name!r} needs {_source(parameter)}, and a job has no "
                    "request: pass the values that it needs as arguments"
                )
        return self._plan.build(outputs)

    def _step(self, parameter: Parameter, depends: params.Depends) -> int:
        declared = depends.dependency or parameter.annotation
        if isinstance(declared, Unresolved):
            raise ConfigError(f"task {self._task.name!r} {_unresolved(parameter)}")
        scope, shared = getattr(depends, "scope", None), self._plan.shared
        if scope == "lifespan":
            self.lifespan_dependencies.append(declared)
            return self._plan.add(Provider(partial(self._shared.lifespan_value, declared)))
        if depends.use_cache and (declared, scope) in shared:
            return shared[declared, scope]
        function = self._overrides.get(declared, declared)
        if function is lifespan_state:
            return self._plan.add(Provider(lambda: State(dict(self._shared.state))))
        with self._plan.visiting(declared, name_of(function)):
            inputs = dict(self._inputs(function))
        provider = Provider(function, blocks=True)
        if (limit := getattr(depends, "max_concurrency", None)) is not None:
            provider = self._limited(provider, depends, limit)
        index = self._plan.add(provider, inputs)
        shared.setdefault((declared, scope), index)
        return index

    def _inputs(self, function: Dependency) -> Iterator[tuple[str, int]]:
        """Optional query parameters get their defaults. All other request data is refused."""
        for parameter in parameters_of(function):
            marker, default = parameter.marker, parameter.default
            if isinstance(marker, params.Depends):
                yield parameter.name, self._step(parameter, marker)
            elif _is_request_type(parameter.annotation) or _is_request_data(marker):
                raise self._needs_request(parameter)
            elif isinstance(marker, FieldInfo) and not marker.is_required():
                value = marker.get_default(call_default_factory=True)
                yield parameter.name, self._plan.add(constant(value))
            elif default is inspect.Parameter.empty or default is marker:
                if isinstance(parameter.annotation, Unresolved):
                    raise self._plan.error(_unresolved(parameter))
                raise self._needs_request(parameter)

    def _needs_request(self, parameter: Parameter) -> ConfigError:
        return self._plan.error(
            f"needs {_source(parameter)}, and a job has no request: pass the value as a task "
            "argument, or replace the dependency in setup_taskmq(dependency_overrides=...)"
        )

    def _limited(self, provider: Provider, depends: params.Depends, limit: int) -> Provider:
        async def limited(**arguments: Any) -> AsyncIterator[Any]:
            semaphores = self._shared.semaphores.setdefault(asyncio.get_running_loop(), {})
            async with AsyncExitStack() as stack:
                await stack.enter_async_context(
                    semaphores.setdefault(depends, asyncio.Semaphore(limit))
                )
                value = await provider.aenter(stack, arguments)
                if not provider.has_teardown:
                    await stack.aclose()
                yield value

        return Provider(limited)


def _is_request_type(annotation: Any) -> bool:
    is_class = isinstance(annotation, type) and get_origin(annotation) is None
    return is_class and issubclass(annotation, REQUEST_TYPES)


def _is_request_data(marker: FieldInfo | None) -> bool:
    return isinstance(marker, (params.Header, params.Cookie, params.Path, params.Body))


def _source(parameter: Parameter) -> str:
    if _is_request_type(parameter.annotation):
        return f"{parameter.name!r} ({parameter.annotation.__name__})"
    if _is_request_data(parameter.marker if isinstance(parameter.marker, FieldInfo) else None):
        return f"{parameter.name!r} ({type(parameter.marker).__name__})"
    return f"the request parameter {parameter.name!r}"


def _unresolved(parameter: Parameter) -> str:
    return (
        f"has a parameter {parameter.name!r} whose annotation cannot be evaluated "
        f"({parameter.annotation.reason}): define its names at module level, outside TYPE_CHECKING"
    )
