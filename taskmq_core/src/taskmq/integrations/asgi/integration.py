"""The link between a taskmq app and an ASGI application: injection, lifespan and tracing."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from typing import Any

from taskmq import App, Middleware, Task
from taskmq.hooks import WorkerHook
from taskmq.tasks.binding import find_injected

from .plan import Plan
from .trace_headers import PropagateTrace

__all__ = ["AsgiIntegration"]


class AsgiIntegration(Middleware, WorkerHook, ABC):
    """A subclass says which parameters are injected, compiles them, and starts its framework."""

    def __init__(self, app: App, web_app: object) -> None:
        self.app = app
        self.in_worker = False
        """Whether a worker, not a web server, is running the application's lifespan."""
        self._web_app = web_app
        self._plans: dict[Task[..., Any], Plan] = {}

    @abstractmethod
    def injects(self, task: Task[..., Any]) -> Collection[str]: ...

    @abstractmethod
    def compile(self, task: Task[..., Any]) -> Plan:
        """Raises `ConfigError` for a dependency that cannot be resolved in a job."""

    @abstractmethod
    def run_lifespan(self) -> AbstractAsyncContextManager[object]:
        """Start the application as a web server would."""

    def attach(self) -> None:
        """Add this to the app. It replaces an earlier one, since app factories run repeatedly."""
        app = self.app
        runtime = app._runtime
        for earlier in list(runtime.middleware):
            if type(earlier) is type(self):
                runtime.middleware.remove(earlier)
        runtime.hooks[:] = [hook for hook in runtime.hooks if type(hook) is not type(self)]
        if not any(isinstance(each, PropagateTrace) for each in runtime.middleware):
            runtime.middleware.prepend(PropagateTrace())  # OpenTelemetry's middleware continues it.
        app.add_hook(self)
        app.add_middleware(self)

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Enter this in the application's lifespan: jobs in this process then use its loop."""
        self.app.load()
        if self not in self.app._runtime.hooks:
            self.attach()
        self.read_annotations_again()
        previous = self.app._runtime.host_loop
        self.app._runtime.host_loop = asyncio.get_running_loop()
        try:
            yield
        finally:
            self.app._runtime.host_loop = previous

    def read_annotations_again(self) -> None:
        """Annotations may name things that did not exist yet when a task was declared."""
        self._plans.clear()
        for task in self.app.tasks:
            find_injected(task, self.app._runtime.middleware)

    def plan_of(self, task: Task[..., Any]) -> Plan:
        plan = self._plans.get(task)
        if plan is None:
            plan = self._plans[task] = self.compile(task)
        return plan

    # -- middleware --------------------------------------------------------------------------

    def provide(self, task: Task[..., Any], stack: ExitStack) -> Mapping[str, Any]:
        return self.plan_of(task).resolve(stack, self.app._runtime.host_loop)

    async def aprovide(self, task: Task[..., Any], stack: AsyncExitStack) -> Mapping[str, Any]:
        return await self.plan_of(task).aresolve(stack)

    # -- worker hook -------------------------------------------------------------------------

    def validate(self, app: App) -> None:
        self.read_annotations_again()
        for task in app.tasks:
            self.plan_of(task)

    def child_objects(self) -> Sequence[object]:
        return [self._web_app]

    def lifespan(self, app: App) -> AbstractAsyncContextManager[object] | None:
        is_started = app._runtime.host_loop is not None  # by a web server or test client
        return None if is_started else self._worker_lifespan()

    @asynccontextmanager
    async def _worker_lifespan(self) -> AsyncIterator[None]:
        self.in_worker = True
        try:
            async with self.run_lifespan():
                yield
        finally:
            self.in_worker = False
