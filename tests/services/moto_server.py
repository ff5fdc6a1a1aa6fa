"""moto's server, changed to handle one SQS request at a time.

    python -I moto_server.py HOST PORT

moto's queues are not thread-safe: concurrent requests can get status 500, which ends a Celery
worker, or both receive the same message. Its long polls also spin while a FIFO group is blocked.
Here a long poll is a series of short polls, and waits between them without holding the lock.
"""

from __future__ import annotations

import io
import json
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from moto.server import DomainDispatcherApplication, create_backend_app
from moto.sqs import models
from werkzeug.serving import run_simple
from werkzeug.wrappers import Request, Response

MAX_WAIT_SECONDS = 20
# No request announces the end of a delay or of a visibility timeout.
RECHECK_SECONDS = 1.0


class SerialSQS:
    """WSGI middleware."""

    def __init__(self, moto: Callable[..., Iterable[bytes]]) -> None:
        self._moto = moto
        self._lock = threading.Lock()
        self._changed: dict[str, threading.Condition] = defaultdict(
            lambda: threading.Condition(self._lock)
        )

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        service, _, action = environ.get("HTTP_X_AMZ_TARGET", "").partition(".")
        if service != "AmazonSQS":
            return self._moto(environ, start_response)
        request = json.loads(Request(environ).get_data())
        queue = request.get("QueueUrl", "").rpartition("/")[2]
        with self._lock:
            changed = self._changed[queue]
            if action == "ReceiveMessage":
                response = self._receive(environ, request, changed)
            else:
                response = self._forward(environ, request)
                # A deletion makes other messages available only in a FIFO queue.
                if queue.endswith(".fifo") or not action.startswith("DeleteMessage"):
                    changed.notify_all()
        return response(environ, start_response)

    def _receive(
        self, environ: dict[str, Any], request: dict[str, Any], changed: threading.Condition
    ) -> Response:
        wait = request.get("WaitTimeSeconds")
        if wait is None:
            wait = self._default_wait(environ, request.get("QueueUrl"))
        if not 0 <= wait <= MAX_WAIT_SECONDS:
            return self._forward(environ, request)  # moto refuses it
        deadline = time.monotonic() + wait
        while True:
            response = self._forward(environ, request | {"WaitTimeSeconds": 0})
            left = deadline - time.monotonic()
            if (
                response.status_code != 200
                or json.loads(response.data).get("Messages")
                or left <= 0
            ):
                return response
            changed.wait(min(left, RECHECK_SECONDS))

    def _default_wait(self, environ: dict[str, Any], queue_url: str | None) -> int:
        name = "ReceiveMessageWaitTimeSeconds"
        environ = environ | {"HTTP_X_AMZ_TARGET": "AmazonSQS.GetQueueAttributes"}
        response = self._forward(environ, {"QueueUrl": queue_url, "AttributeNames": [name]})
        return int(json.loads(response.data).get("Attributes", {}).get(name, 0))

    def _forward(self, environ: dict[str, Any], request: dict[str, Any]) -> Response:
        body = json.dumps(request).encode()
        environ = environ | {"wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body))}
        return Response.from_app(self._moto, environ, buffered=True)


def use_fast_clock() -> None:
    """moto reads the time about 20 times for each queued message, whenever it delivers one.

    Its own clock builds `datetime` objects. With that, a backlog of a few hundred messages slows
    deliveries so much that the backlog keeps growing.
    """
    models.unix_time_millis = lambda: time.time() * 1000


if __name__ == "__main__":
    use_fast_clock()
    application = SerialSQS(DomainDispatcherApplication(create_backend_app))
    run_simple(sys.argv[1], int(sys.argv[2]), application, threaded=True)
