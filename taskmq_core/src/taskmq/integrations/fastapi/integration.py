"""Connect a taskmq app to a FastAPI application."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, nullcontext
from typing import Any

from fastapi import Depends, FastAPI

from taskmq import App, ConfigError, Task
from taskmq.integrations.asgi.integration import AsgiIntegration
from taskmq.integrations.asgi.plan import Plan
from taskmq.integrations.asgi.trace_headers import CaptureTraceHeaders

from .asgi_lifespan import LifespanMiddleware, run_lifespan
from .dependencies import Compiler, Dependency, SharedValues, task_dependencies

__all__ = ["setup_taskmq"]


def setup_taskmq(
    api: FastAPI,
    app: App,
    *,
    run_worker: bool = False,
    dependency_overrides: Mapping[Dependency, Dependency] | None = None,
) -> None:
    """Let the tasks of ``app`` use ``Depends``, and run the lifespan of ``api`` in its workers.

    ``run_worker`` starts a worker inside the web server, for development. ``dependency_overrides``
    applies to jobs only; ``api.dependency_overrides`` also applies and takes precedence.

    >>> setup_taskmq(api, queue)

    Raises `ConfigError`.
    """
    given: tuple[object, object] = (api, app)
    if not isinstance(given[0], FastAPI) or not isinstance(given[1], App):
        kinds = " and ".join(type(each).__name__ for each in given)
        raise ConfigError(f"setup_taskmq takes a FastAPI and a taskmq.App, got {kinds}")
    integration = FastAPIIntegration(api, app, dependency_overrides or {}, run_worker=run_worker)
    api.add_middleware(CaptureTraceHeaders)
    api.add_middleware(LifespanMiddleware, outer=integration.started, inner=integration.worker)
    integration.attach()


class FastAPIIntegration(AsgiIntegration):
    """Resolves ``Depends`` for jobs."""

    def __init__(
        self,
        api: FastAPI,
        app: App,
        job_overrides: Mapping[Dependency, Dependency],
        *,
        run_worker: bool,
    ) -> None:
        super().__init__(app, api)
        self._api = api
        self._run_worker = run_worker
        self._job_overrides = job_overrides
        self._api_overrides: dict[Dependency, Dependency] = {}
        self._shared = SharedValues()
        self._startup = ExitStack()  # closed when the application's startup ends

    def injects(self, task: Task[..., Any]) -> Collection[str]:
        return task_dependencies(task)

    def plan_of(self, task: Task[..., Any]) -> Plan:
        if self._api.dependency_overrides != self._api_overrides:  # Tests change them at any time.
            self._plans = {}
            self._api_overrides = dict(self._api.dependency_overrides)
        return super().plan_of(task)

    def compile(self, task: Task[..., Any]) -> Plan:
        return self._compiler(task).compile()

    def _compiler(self, task: Task[..., Any]) -> Compiler:
        overrides = {**self._job_overrides, **self._api.dependency_overrides}
        return Compiler(task, overrides, self._shared)

    def run_lifespan(self) -> AbstractAsyncContextManager[object]:
        return run_lifespan(self._api)

    @asynccontextmanager
    async def started(self, state: dict[str, Any]) -> AsyncIterator[None]:
        """Around the application's lifespan, in a web server or a worker."""
        self._shared.state = state
        with self.serving(), self._startup:
            if self.in_worker or self._run_worker or self.app._runtime.is_eager:
                self._collect_lifespan_values()
            try:
                yield
            finally:
                self._shared.state = {}
                self._shared.lifespan_values.clear()

    def worker(self) -> AbstractAsyncContextManager[None]:
        """Inside the application's lifespan."""
        self._startup.close()
        if self._run_worker and not self.in_worker and not self.app._runtime.is_eager:
            from .in_process_worker import in_process_worker  # a producer needs no worker code

            return in_process_worker(self.app)
        return nullcontext()

    def _collect_lifespan_values(self) -> None:
        """Have FastAPI start the tasks' lifespan dependencies, so that routes share the values."""
        needed: dict[Dependency, None] = {}
        for task in self.app.tasks:
            compiler = self._compiler(task)
            compiler.compile()
            needed.update(dict.fromkeys(compiler.lifespan_dependencies))
        for dependency in needed:
            collector = _collector(dependency, self._shared.lifespan_values)
            self._api.router.dependencies.append(collector)
            self._startup.callback(self._api.router.dependencies.remove, collector)


def _collector(dependency: Dependency, values: dict[Dependency, Any]) -> Any:
    """A lifespan dependency that stores the value of another one."""
    depends = Depends(dependency, scope="lifespan")

    async def collect(value: Any = depends) -> None:
        values[dependency] = value

    return Depends(collect, scope="lifespan")
