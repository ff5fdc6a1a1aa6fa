"""Both sides of the ASGI lifespan protocol: drive an application, and run code inside its span."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any

from starlette.types import ASGIApp, Message, Receive, Scope, Send

__all__ = ["LifespanMiddleware", "run_lifespan"]


@asynccontextmanager
async def run_lifespan(app: ASGIApp) -> AsyncIterator[None]:
    """Start ``app`` and shut it down, as a server does. Its exceptions propagate."""
    events: asyncio.Queue[Message] = asyncio.Queue()
    started: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def send(message: Message) -> None:
        if message["type"] == "lifespan.startup.complete":
            started.set_result(None)

    events.put_nowait({"type": "lifespan.startup"})
    scope = {"type": "lifespan", "asgi": {"version": "3.0", "spec_version": "2.0"}, "state": {}}
    running = asyncio.ensure_future(app(scope, events.get, send))
    try:
        await asyncio.wait([started, running], return_when=asyncio.FIRST_COMPLETED)
        if not started.done():
            await running
            raise RuntimeError("the lifespan ended without completing its startup")
        yield
        events.put_nowait({"type": "lifespan.shutdown"})
        await running
    finally:
        running.cancel()


class LifespanMiddleware:
    """Enters ``outer`` before the application's startup and ``inner`` after it.

    They exit in reverse. ``outer`` gets the lifespan state. Middleware is used instead of the
    router's lifespan so that it also covers routers that are included later.
    """

    def __init__(
        self,
        app: ASGIApp,
        outer: Callable[[dict[str, Any]], AbstractAsyncContextManager[None]],
        inner: Callable[[], AbstractAsyncContextManager[None]],
    ) -> None:
        self.app = app
        self._outer = outer
        self._inner = inner

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "lifespan":
            await self.app(scope, receive, send)
            return
        outer, inner = AsyncExitStack(), AsyncExitStack()

        async def receive_event() -> Message:
            event = await receive()
            if event["type"] == "lifespan.shutdown":
                await inner.aclose()
            return event

        async def send_event(event: Message) -> None:
            if event["type"] == "lifespan.startup.complete":
                await inner.enter_async_context(self._inner())
            await send(event)

        async with outer, inner:
            try:
                await outer.enter_async_context(self._outer(scope.get("state", {})))
            except Exception as error:  # Without this message, uvicorn would start anyway.
                await receive()
                await send({"type": "lifespan.startup.failed", "message": str(error)})
                raise
            await self.app(scope, receive_event, send_event)
