"""Routers: choose the queue and other options of a job from its task name and arguments."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from taskmq.call import Call
from taskmq.jobs.routes import (
    Route,
    Router,
    check_router,
    find_route,
    flatten_routers,
    route_options,
)

if TYPE_CHECKING:
    from taskmq.jobs.policy import TaskPolicy

    from .task import Task

__all__ = ["Route", "Router", "Routing", "check_router"]

R = TypeVar("R")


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
        """Add the route's options to the call, except options that the call or its task sets."""
        policy = call.task.policy
        for router in self._routers_of(policy.router):
            if isinstance(router, Mapping):
                route = find_route(router, call.task.name)
            else:
                route = router(call.task.name, call.args, call.kwargs)
            if route is not None:
                options = route_options(f"the route of {call.task.name}", route)
                unset = {name: value for name, value in options.items() if _is_unset(call, name)}
                return call.options(**unset) if unset else call
        return call

    def apply_mappings(self, call: Call[R]) -> Call[R] | None:
        """`apply`, or ``None`` if that would call a function."""
        for router in self._routers_of(call.task.policy.router):
            if not isinstance(router, Mapping):
                return None
            if find_route(router, call.task.name) is not None:
                break
        return self.apply(call)

    def calls_functions(self, own: Router | None) -> bool:
        """Whether `apply` may run code of the program, for a task with this router."""
        return any(type(router) is not dict for router in self._routers_of(own))

    def queues(self, policy: TaskPolicy) -> Iterator[str]:
        """The queues that the mappings among the routers of a task and of the app name."""
        for router in self._routers_of(policy.router):
            for route in router.values() if isinstance(router, Mapping) else ():
                queue = route.get("queue") if isinstance(route, Mapping) else route
                if queue:
                    yield queue

    def usual_queue(self, task: Task[..., Any], default: str) -> str | None:
        """The queue of a task's calls without options; ``None`` if a function chooses it."""
        if task.policy.queue is not None:
            return task.policy.queue
        call = self.apply_mappings(Call(task))
        return None if call is None else call.with_.queue or default

    def _routers_of(self, own: Router | None) -> Iterator[Any]:
        return flatten_routers(self._routers if own is None else [own, *self._routers])


def _is_unset(call: Call[Any], option: str) -> bool:
    policy = call.task.policy
    declared = policy.__dataclass_fields__.get(option)
    if declared is not None:
        unset = None if option in call.task._taskmq_spec.declared_options else declared.default
        if getattr(policy, option) != unset:
            return False
    return getattr(call.with_, option) is None
