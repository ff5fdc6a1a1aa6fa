"""What ``taskmq web`` adds around the dashboard: a URL prefix and a health check."""

from __future__ import annotations

from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Receive, Scope, Send

__all__ = ["Standalone"]

HEALTH_CHECK = "/healthcheck"


class Standalone:
    """Serves ``app`` below ``prefix``, and answers the health check without authentication."""

    def __init__(self, app: ASGIApp, prefix: str) -> None:
        self._app, self._prefix = app, prefix

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app
        if scope["type"] == "http":
            root = scope.get("root_path", "") + self._prefix
            scope = {**scope, "root_path": root}
            if scope["path"].removeprefix(root) == HEALTH_CHECK:
                app = PlainTextResponse("OK")
        await app(scope, receive, send)
