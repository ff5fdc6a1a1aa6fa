"""Connect a taskmq app to one Litestar application."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any

from litestar import Litestar

from taskmq import App, Task
from taskmq.integrations.asgi.integration import AsgiIntegration
from taskmq.integrations.asgi.plan import Plan
from taskmq.tasks.injection import marked_parameters

from .dependencies import DependencyGraph
from .serialization import Serialization

__all__ = ["LitestarIntegration"]


class LitestarIntegration(AsgiIntegration):
    """Resolves the application's dependencies for jobs."""

    def __init__(self, web: Litestar, app: App, dependencies: Mapping[str, Any]) -> None:
        super().__init__(app, web)
        self._web = web
        self._graph = DependencyGraph(web, dependencies)
        self._serialization = Serialization(web, app)

    def attach(self) -> None:
        self.app.codecs.add_adapter(self._serialization.adapter)
        super().attach()

    def injects(self, task: Task[..., Any]) -> Collection[str]:
        self._serialization.apply_namespace(task)
        names = self._graph.injected(task)
        self._serialization.check(task, [*names, *marked_parameters(task)], final=False)
        return names

    def read_annotations_again(self) -> None:
        super().read_annotations_again()
        for task in self.app.tasks:
            injected = task._taskmq_spec.injection.names if task._taskmq_spec.injection else ()
            self._serialization.check(task, injected, final=True)

    def compile(self, task: Task[..., Any]) -> Plan:
        return self._graph.compile(task)

    def run_lifespan(self) -> AbstractAsyncContextManager[object]:
        return self._web.lifespan()
