"""Serve Prometheus metrics from a worker or from an ASGI application. Needs the ``prometheus``
extra."""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any
from wsgiref.simple_server import WSGIServer

from prometheus_client import CollectorRegistry, start_http_server
from prometheus_client.exposition import choose_encoder

from taskmq.app import App
from taskmq.base.threads.supervision import watch
from taskmq.base.validation import parse_address
from taskmq.errors import ConfigError
from taskmq.transport.to_thread import in_thread

from .store_metrics import StoreCollector
from .worker_metrics import WorkerMetrics

if TYPE_CHECKING:
    from taskmq.worker import Worker

__all__ = ["MetricsServer", "StoreCollector", "WorkerMetrics", "store_metrics_app"]

logger = logging.getLogger("taskmq.metrics")

AsgiApp = Callable[[Any, Any, Any], Awaitable[None]]


def store_metrics_app(app: App) -> AsgiApp:
    """Return an ASGI application that answers every HTTP request with the store's gauges."""
    registry = CollectorRegistry()
    registry.register(StoreCollector(app))

    # The client library's own ASGI application would read the store in the event loop.
    async def serve(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            return
        accept = dict(scope["headers"]).get(b"accept", b"").decode("latin-1")
        encode, content_type = choose_encoder(accept)
        body = await in_thread(encode, registry)
        headers = [(b"content-type", content_type.encode())]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    return serve


class MetricsServer(WorkerMetrics):
    """The hook behind ``Config.metrics``: serves a worker's metrics and the store's gauges.

    Raises `ConfigError` if ``address`` (``[HOST:]PORT``) is not available.
    """

    def __init__(self, address: str) -> None:
        super().__init__()
        self._host, self._port = parse_address("metrics", address)
        self._server: WSGIServer | None = None
        # Only a check: child processes would inherit a socket that is opened this early.
        try:
            found = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_STREAM)
            with socket.socket(found[0][0]) as unconnectable:  # bound, but never listening
                if os.name == "posix":  # as the server does; Windows would share the port
                    unconnectable.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                unconnectable.bind(found[0][4])
        except OSError as error:
            raise ConfigError(
                f"cannot serve metrics on {address}: {error}. Give each worker its own port"
            ) from None

    def on_ready(self, worker: Worker) -> None:
        registry = CollectorRegistry()
        registry.register(self)
        registry.register(StoreCollector(worker.app, worker.queues))
        self._server, thread = start_http_server(self._port, self._host, registry)
        thread.name = "taskmq-metrics"
        self._unwatch = watch("its metrics server", thread.is_alive)
        logger.info("serving metrics on %s, port %d", self._host, self._server.server_port)

    def close(self) -> None:
        """Stop serving."""
        server, self._server = self._server, None
        if server is not None:
            self._unwatch()
            server.shutdown()
            server.server_close()
