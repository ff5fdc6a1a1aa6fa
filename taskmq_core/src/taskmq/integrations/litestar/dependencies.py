"""Compile the part of the application's ``Provide`` graph that a task needs into a plan."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Annotated, Any, get_args, get_origin
from weakref import WeakKeyDictionary

import litestar.di
from litestar import Litestar
from litestar.constants import RESERVED_KWARGS
from litestar.datastructures import ImmutableState
from litestar.di import Provide
from litestar.params import DependencyKwarg, KwargDefinition
from litestar.types import Empty
from litestar.typing import FieldDefinition
from litestar.utils.signature import ParsedSignature
from litestar.utils.sync import AsyncCallable

from taskmq import INJECTED, ConfigError, Task
from taskmq.base.introspection.annotations import hints_of
from taskmq.base.introspection.signatures import signature_of
from taskmq.integrations.asgi.plan import Plan, PlanBuilder, name_of
from taskmq.integrations.asgi.providers import Provider, constant

__all__ = ["DependencyGraph"]

MARKERS = (DependencyKwarg, getattr(litestar.di, "Dependency", DependencyKwarg))
"""The classes behind ``Dependency()`` and, from Litestar 2.23 on, ``NamedDependency``."""


class DependencyGraph:
    """The application's dependencies, with those for jobs layered on top."""

    def __init__(self, web: Litestar, for_jobs: Mapping[str, Any]) -> None:
        self._web = web
        self._provides = {
            name: given if isinstance(given, Provide) else Provide(given)
            for name, given in {**web.dependencies, **for_jobs}.items()
        }
        self._providers = {name: _provider(each) for name, each in self._provides.items()}

    def injected(self, task: Task[..., Any]) -> list[str]:
        """The parameters that name a dependency, are marked as one, or take the app's state."""
        hints = hints_of(task._taskmq_spec.function, include_extras=True)
        return [
            name
            for name, parameter in task._taskmq_spec.declared_signature.parameters.items()
            if parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
            and (
                name in self._provides
                or _is_marked(hints.get(name), parameter.default)
                or (name == "state" and _state_class(hints.get(name)) is not None)
            )
        ]

    def compile(self, task: Task[..., Any]) -> Plan:
        """Raises `ConfigError`."""
        plan, outputs = PlanBuilder(task.name), {}
        hints = hints_of(task._taskmq_spec.function, include_extras=True)
        for name in self.injected(task):
            if name in self._provides:
                outputs[name] = self._step(plan, name)
            elif name == "state":
                outputs[name] = self._state(plan, hints.get(name))
            else:
                default = _default(
                    hints.get(name), task._taskmq_spec.declared_signature.parameters[name].default
                )
                if default is Empty:
                    raise ConfigError(
                        f"task {task.name!r}: there is no dependency {name!r}; add it to "
                        "Litestar(dependencies=...) or QueuePlugin(dependencies=...)"
                    )
                outputs[name] = plan.add(constant(default))
        return plan.build(outputs)

    def _step(self, plan: PlanBuilder, name: str) -> int:
        if name not in plan.shared:
            function = _function(self._provides[name])
            with plan.visiting(name, f"{name!r} ({name_of(function)})"):
                inputs = dict(self._inputs(plan, function))
            plan.shared[name] = plan.add(self._providers[name], inputs)
        return plan.shared[name]

    def _inputs(self, plan: PlanBuilder, function: Callable[..., Any]) -> Iterator[tuple[str, int]]:
        """Optional query parameters get their defaults. All other request data is refused."""
        try:
            fields = self._fields(function)
        except NameError as error:
            raise plan.error(
                f"has an annotation that cannot be evaluated ({error}): import the name at module "
                "level, or add it to signature_namespace"
            ) from None
        for name, field in fields.items():
            if name in self._provides:
                yield name, self._step(plan, name)
            elif name == "state":
                yield name, self._state(plan, field.annotation)
            elif name in RESERVED_KWARGS or self._is_request_data(field):
                raise _needs_request(plan, name)
            elif field.has_default:
                yield name, plan.add(constant(field.default))
            elif _has_plain_default(function, name):  # A DI plugin leaves defaults out.
                continue
            elif field.is_optional:
                yield name, plan.add(constant(None))
            else:
                raise _needs_request(plan, name)

    def _fields(self, function: Callable[..., Any]) -> dict[str, FieldDefinition]:
        """Parse a provider's signature as Litestar does for a handler."""
        bound: dict[str, Any] = {}
        written = signature_of(function).parameters
        while isinstance(function, partial):
            bound, function = bound | function.keywords, function.func
        plugin = next(
            (each for each in self._web.plugins.di if each.has_typed_init(function)), None
        )
        if plugin is None:
            parsed = ParsedSignature.from_fn(function, self._web.signature_namespace)
        else:
            parsed = ParsedSignature.from_signature(*plugin.get_typed_init(function))
        return {
            name: field
            for name, field in parsed.parameters.items()
            if name in written
            and name not in bound
            and written[name].kind not in (written[name].VAR_POSITIONAL, written[name].VAR_KEYWORD)
        }

    def _is_request_data(self, field: FieldDefinition) -> bool:
        definitions = (field.kwarg_definition, self._web.parameters.get(field.name))
        return any(map(_reads_headers, definitions))

    def _state(self, plan: PlanBuilder, annotation: Any) -> int:
        kind, state = _state_class(annotation), self._web.state
        if kind is None or isinstance(state, kind):
            return plan.add(constant(state))
        return plan.add(Provider(lambda: kind(state, deep_copy=False)))


def _needs_request(plan: PlanBuilder, name: str) -> ConfigError:
    return plan.error(
        f"needs {name!r} from a request, and a job has no request: pass the value as a task "
        "argument, or give jobs another provider in QueuePlugin(dependencies=...)"
    )


def _has_plain_default(function: Callable[..., Any], name: str) -> bool:
    default = signature_of(function).parameters[name].default
    return default is not inspect.Parameter.empty and not isinstance(
        default, (KwargDefinition, *MARKERS)
    )


def _reads_headers(definition: object) -> bool:
    if not isinstance(definition, KwargDefinition):
        return False
    source = getattr(definition, "param_type", None)
    named = getattr(definition, "header", None) or getattr(definition, "cookie", None)
    return bool(named) or source in ("header", "cookie")


def _function(provide: Provide) -> Callable[..., Any]:
    """The user's callable. Litestar wraps it for ``sync_to_thread``."""
    function = provide.dependency
    return function.func if isinstance(function, AsyncCallable) else function


def _provider(provide: Provide) -> Provider:
    function = _function(provide)
    provider = Provider(function, blocks=provide.sync_to_thread)
    if not provide.use_cache:
        return provider
    # A worker starts many jobs at once. Without a lock, each would create the cached value.
    lock = threading.Lock()
    locks: WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock] = WeakKeyDictionary()

    def cached(**arguments: Any) -> Any:
        with lock:
            if provide.value is Empty:
                provide.value = function(**arguments)
        return provide.value

    async def acached(**arguments: Any) -> Any:
        if provide.value is not Empty:
            return provide.value
        async with locks.setdefault(asyncio.get_running_loop(), asyncio.Lock()):
            return await provide(**arguments)

    return Provider(acached if provider.is_async else cached, blocks=provide.sync_to_thread)


def _markers(annotation: Any, default: Any) -> list[Any]:
    extras = get_args(annotation)[1:] if get_origin(annotation) is Annotated else ()
    return [each for each in (*extras, default) if isinstance(each, MARKERS)]


def _is_marked(annotation: Any, default: Any) -> bool:
    return bool(_markers(annotation, default))


def _default(annotation: Any, default: Any) -> Any:
    """The value of a marked parameter that has no provider, or ``Empty``."""
    is_value = default is not inspect.Parameter.empty and default is not INJECTED
    if is_value and not isinstance(default, MARKERS):
        return default
    return getattr(_markers(annotation, default)[-1], "default", Empty)


def _state_class(annotation: Any) -> type[ImmutableState] | None:
    if get_origin(annotation) is Annotated:
        annotation = get_args(annotation)[0]
    is_class = isinstance(annotation, type) and get_origin(annotation) is None
    return annotation if is_class and issubclass(annotation, ImmutableState) else None
