"""`QueuePlugin`: the Litestar plugin."""

from __future__ import annotations

import pkgutil
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any, cast

from litestar import Controller, Litestar, Router
from litestar.plugins import CLIPlugin, InitPluginProtocol

from taskmq import App, ConfigError
from taskmq.integrations.asgi.trace_headers import CaptureTraceHeaders
from taskmq.transport.to_thread import in_thread

from .cli import workers_group
from .health import QueueHealth, health_of
from .integration import LitestarIntegration

if TYPE_CHECKING:
    from click import Group
    from litestar.config.app import AppConfig

__all__ = ["QueuePlugin"]


class QueuePlugin(InitPluginProtocol, CLIPlugin):
    """Gives the tasks of ``app`` the application's dependencies, type encoders and lifespan, and
    adds the ``litestar workers`` commands.

    ``dependencies`` apply to jobs only, and replace the application's of the same name. Creating
    the application raises `ConfigError` if a task's argument or result cannot be serialized.

    >>> app = Litestar([index], dependencies={"db": provide_db}, plugins=[QueuePlugin(queue)])
    """

    def __init__(self, app: App, *, dependencies: Mapping[str, Any] | None = None) -> None:
        given: object = app
        if not isinstance(given, App):
            raise ConfigError(f"QueuePlugin takes a taskmq.App, got {type(given).__name__}")
        self.app = app
        self._dependencies = dependencies or {}

    async def health(self) -> QueueHealth:
        """Report whether the store answers, and each queue's depth, lag and workers.

        It does not raise during an outage. The plugin serves it nowhere: call it from a route.
        """
        return await in_thread(health_of, self.app)

    def on_app_init(self, app_config: AppConfig) -> AppConfig:
        integration: LitestarIntegration
        plugin = self

        class Binding(Controller):
            """A controller without routes. Its owner is the finished application, which plugins
            do not otherwise see before it starts."""

            def __init__(self, owner: Router) -> None:
                nonlocal integration
                super().__init__(owner)
                web = cast("Litestar", owner)
                integration = LitestarIntegration(web, plugin.app, plugin._dependencies)
                integration.attach()
                _trace_jobs_like_requests(web, plugin.app)

        @asynccontextmanager
        async def serving(web: Litestar) -> AsyncIterator[None]:
            with integration.serving():
                yield

        app_config.route_handlers.append(Binding)
        app_config.lifespan.insert(0, serving)
        app_config.middleware.insert(0, CaptureTraceHeaders)
        return app_config

    def on_cli_init(self, cli: Group) -> None:
        cli.add_command(workers_group(self.app))


def load_in_child(path: bytes) -> App:
    """The taskmq app of the application or factory that ``litestar workers run`` has loaded."""
    found = pkgutil.resolve_name(path.decode())
    web = found if isinstance(found, Litestar) else found()
    return web.plugins.get(QueuePlugin).app


def _trace_jobs_like_requests(web: Litestar, app: App) -> None:
    """If the application has Litestar's OpenTelemetry plugin, give jobs spans in its traces."""
    for plugin in web.plugins:
        if type(plugin).__name__ == "OpenTelemetryPlugin":
            from taskmq.observability.otel import OtelEventSink  # needs the otel extra
            from taskmq.observability.tracing_middleware import RunTracing

            if not any(isinstance(each, RunTracing) for each in app._runtime.middleware):
                provider = cast("Any", plugin).config.tracer_provider
                app.add_sink(OtelEventSink(provider and provider.get_tracer("taskmq")))
