"""Translate Celery's ``task_routes`` and ``task_queues``."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from taskmq.errors import ConfigError
from taskmq.jobs.routes import Route, Router

from .broker import reverses_priorities
from .schedules import MAX_PRIORITY
from .settings import CelerySettings

__all__ = ["declared_queues", "router_of"]

OPTIONS = {"expires": "expires", "soft_time_limit": "timeout", "time_limit": "hard_timeout"}
MESSAGE_OPTIONS = frozenset({"delivery_mode", "exchange", "exchange_type", "routing_key"})
"""These choose a queue only in a route that names none."""


def declared_queues(conf: CelerySettings) -> dict[str, str]:
    """The queues of ``task_queues``, each with its routing key. Raises `ConfigError`."""
    queues = conf.task_queues or ()
    if isinstance(queues, Mapping):
        return {name: (each or {}).get("routing_key") or name for name, each in queues.items()}
    found = {}
    for each in queues:
        if isinstance(each, str):
            found[each] = each
        elif each.exchange is not None and each.exchange.type == "fanout":
            raise ConfigError(f"task_queues: {each.name} is a broadcast; a job runs on one worker")
        else:
            found[each.name] = each.routing_key or each.name
    return found


def router_of(conf: CelerySettings) -> Router | None:
    """The native form of ``task_routes`` and ``task_default_priority``. Raises `ConfigError`."""
    priority = conf.task_default_priority
    if not conf.task_routes and not priority:
        return None
    if priority is not None and not str(priority).isdecimal():
        raise ConfigError(f"task_default_priority must be a number from 0, got {priority!r}")
    sign = -1 if reverses_priorities(conf) else 1
    translate = _Translation(
        declared_queues(conf), sign, None if priority is None else int(priority)
    )
    others = [{"*": {"priority": priority}}] if priority else []
    return [*_routers(conf.task_routes or (), translate), *_routers(others, translate)]


@dataclass(frozen=True)
class _Translation:
    """Translates one route."""

    queues: Mapping[str, str]
    priority_sign: int
    default_priority: int | None
    """Celery makes it an option of each task, so it overrides the priority of a route."""

    def __call__(self, pattern: object, route: Any) -> Route:
        if route and self.default_priority is not None:
            route = {"queue": route} if isinstance(route, str) else route
            route = {**route, "priority": self.default_priority}
        if not route or isinstance(route, str):
            return route or None
        given = {name: value for name, value in route.items() if value is not None}
        if unknown := given.keys() - {"queue", "priority", *OPTIONS, *MESSAGE_OPTIONS}:
            raise ConfigError(f"task_routes[{pattern!r}]: set {min(unknown)} on the task instead")
        options = {OPTIONS[name]: value for name, value in given.items() if name in OPTIONS}
        if "priority" in given:
            options["priority"] = self.priority_sign * min(given["priority"], MAX_PRIORITY)
        if queue := given.get("queue"):
            options["queue"] = queue if isinstance(queue, str) else queue.name
        elif given.keys() & {"exchange", "routing_key"}:
            bound = [name for name, key in self.queues.items() if key == given.get("routing_key")]
            if len(bound) != 1:
                raise ConfigError(f"task_routes[{pattern!r}]: taskmq has no exchanges; add a queue")
            options["queue"] = bound[0]
        return options


@dataclass(frozen=True)
class _FunctionRouter:
    """Calls a router with Celery's arguments. A dotted path is imported at the first job."""

    router: Any
    translate: _Translation

    def __call__(self, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> Route:
        router = pkgutil.resolve_name(self.router) if isinstance(self.router, str) else self.router
        if isinstance(router, type):
            router = router()
        if hasattr(router, "route_for_task"):
            return self.translate(name, router.route_for_task(name, args, kwargs))
        return self.translate(name, router(name, args, kwargs, {}, task=None))


def _routers(
    routes: Any, translate: _Translation
) -> Iterator[Mapping[Any, Route] | Callable[..., Route]]:
    for router in routes if isinstance(routes, list | tuple) else [routes]:
        if isinstance(router, Mapping | list | tuple):  # a dict, or pairs of pattern and route
            yield {pattern: translate(pattern, route) for pattern, route in dict(router).items()}
        else:
            yield _FunctionRouter(router, translate)
