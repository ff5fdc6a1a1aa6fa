"""The forms that a router can take, their validation, and pattern lookup."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, TypeAlias

from taskmq.errors import ConfigError

from .options import Options

__all__ = ["Route", "Router", "check_router", "find_route", "flatten_routers", "route_options"]

Route: TypeAlias = str | Mapping[str, Any] | None
"""A queue name, options as for `Call.options`, or ``None`` to let the next router decide."""
Router: TypeAlias = (
    "Callable[[str, tuple[Any, ...], Mapping[str, Any]], Route]"
    " | Mapping[Any, Route] | Sequence[Router]"
)
"""A function of task name, args and kwargs; a mapping from task names, glob patterns or compiled
regular expressions to routes; or a list of routers, of which the first that has a route decides."""


def check_router(name: str, value: object) -> None:
    """Raises `ConfigError` unless ``value`` is a `Router`."""
    for router in flatten_routers(value):
        if isinstance(router, Mapping):
            for pattern, route in router.items():
                if not isinstance(pattern, (str, re.Pattern)):
                    raise ConfigError(f"{name}: {pattern!r} must be a task name or a pattern")
                if route is not None:
                    route_options(f"{name}[{pattern!r}]", route)
        elif not callable(router):
            raise ConfigError(
                f"{name} must be a function (name, args, kwargs) or a dict such as "
                f"{{'shop.mail.*': 'email'}}, got {router!r}"
            )


def flatten_routers(router: object) -> Iterator[Any]:
    if isinstance(router, (list, tuple)):
        for each in router:
            yield from flatten_routers(each)
    else:
        yield router


def find_route(routes: Mapping[Any, Route], task: str) -> Route:
    if task in routes:
        return routes[task]
    for pattern, route in routes.items():
        if fnmatchcase(task, pattern) if isinstance(pattern, str) else pattern.match(task):
            return route
    return None


def route_options(where: str, route: object) -> Mapping[str, Any]:
    options = {"queue": route} if isinstance(route, str) else route
    if not isinstance(options, Mapping):
        raise ConfigError(f"{where} must be a queue name, a dict of options or None, got {route!r}")
    try:
        Options.of(options)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    return options
