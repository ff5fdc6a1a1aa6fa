"""Routers: choose the queue and other options of a job from its task name and arguments."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from taskmq.call import Call, Options
from taskmq.errors import ConfigError

if TYPE_CHECKING:
    from taskmq.model.policy import TaskPolicy

__all__ = ["Route", "Router", "Routing", "check_router"]

R = TypeVar("R")
Route: TypeAlias = str | Mapping[str, Any] | None
"""A queue name, options as for `Call.options`, or ``None`` to let the next router decide."""
Router: TypeAlias = (
    "Callable[[str, tuple[Any, ...], Mapping[str, Any]], Route]"
    " | Mapping[Any, Route] | Sequence[Router]"
)
"""A function of task name, args and kwargs; a mapping from task names, glob patterns or compiled
regular expressions to routes; or a list of routers, of which the first that has a route decides."""


class Routing:
    """Applies a task's router and then the app's. ``active`` is false while there is none."""

    def __init__(self, router: Router | None = None) -> None:
        self._routers: list[Router] = []
        self.active = False
        if router is not None:
            self.add(router)

    def add(self, router: Router) -> None:
        """Append a router of the app. Raises `ConfigError`."""
        check_router("router", router)
        self._routers.append(router)
        self.active = True

    def apply(self, call: Call[R]) -> Call[R]:
        """The call with the options of its route, except those that it or its task sets."""
        policy = call.task.policy
        for router in self._routers_of(policy):
            if isinstance(router, Mapping):
                route = _look_up(router, call.task.name)
            else:
                route = router(call.task.name, call.args, call.kwargs)
            if route is not None:
                options = _options_of(f"the route of {call.task.name}", route)
                unset = {name: value for name, value in options.items() if _is_unset(call, name)}
                return call.options(**unset) if unset else call
        return call

    def queues(self, policy: TaskPolicy) -> Iterator[str]:
        """The queues that the mappings among the routers of a task and of the app name."""
        for router in self._routers_of(policy):
            for route in router.values() if isinstance(router, Mapping) else ():
                queue = route.get("queue") if isinstance(route, Mapping) else route
                if queue:
                    yield queue

    def _routers_of(self, policy: TaskPolicy) -> Iterator[Any]:
        own = [] if policy.router is None else [policy.router]
        return _flattened([*own, *self._routers])


def check_router(name: str, value: object) -> None:
    """Raises `ConfigError` unless ``value`` is a `Router`."""
    for router in _flattened(value):
        if isinstance(router, Mapping):
            for pattern, route in router.items():
                if not isinstance(pattern, (str, re.Pattern)):
                    raise ConfigError(f"{name}: {pattern!r} must be a task name or a pattern")
                if route is not None:
                    _options_of(f"{name}[{pattern!r}]", route)
        elif not callable(router):
            raise ConfigError(
                f"{name} must be a function (name, args, kwargs) or a dict such as "
                f"{{'shop.mail.*': 'email'}}, got {router!r}"
            )


def _flattened(router: object) -> Iterator[Any]:
    if isinstance(router, (list, tuple)):
        for each in router:
            yield from _flattened(each)
    else:
        yield router


def _look_up(routes: Mapping[Any, Route], task: str) -> Route:
    if task in routes:
        return routes[task]
    for pattern, route in routes.items():
        if fnmatchcase(task, pattern) if isinstance(pattern, str) else pattern.match(task):
            return route
    return None


def _options_of(where: str, route: object) -> Mapping[str, Any]:
    options = {"queue": route} if isinstance(route, str) else route
    if not isinstance(options, Mapping):
        raise ConfigError(f"{where} must be a queue name, a dict of options or None, got {route!r}")
    try:
        Options.of(options)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    return options


def _is_unset(call: Call[Any], option: str) -> bool:
    policy = call.task.policy
    declared = policy.__dataclass_fields__.get(option)
    if declared is not None and getattr(policy, option) != declared.default:
        return False
    return getattr(call.with_, option) is None
