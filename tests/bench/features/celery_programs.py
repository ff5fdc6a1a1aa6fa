"""The features of a Celery program, for whichever ``celery`` is installed."""

from __future__ import annotations

import threading
from collections.abc import Callable

from tests.bench.shapes.canvas import WORKERS
from tests.bench.shapes.cells import check

from celery import Celery, chain, chord, group
from celery.contrib.testing.worker import start_worker
from celery.result import allow_join_result

from .cells import Cell, orders


def each(**options):
    return lambda task, items: [task.apply_async((item,), **options) for item in items]


def chains(task, items):
    for start in range(0, len(items), 10):
        chain([task.si(item) for item in items[start : start + 10]])()


def retry_once(task):
    if not task.request.retries:
        raise task.retry(countdown=0)


FEATURES: dict[str, dict] = {
    "single": {},
    "single-large": {"text_bytes": 100_000},
    "single-countdown": {"send": each(countdown=0.3)},
    "single-expires": {"send": each(expires=3600, priority=3, time_limit=60)},
    "single-retries": {"body": retry_once},
    "single-progress": {"body": lambda task: task.update_state(state="SENDING", meta={"at": 1})},
    "single-rate": {"options": {"rate_limit": "2000/s"}},
    "single-results": {"read": lambda sent: [each.get(interval=0.05) for each in sent]},
    "group": {
        "send": lambda task, items: group(map(task.s, items))(),
        "read": lambda sent: sent.get(interval=0.05),
    },
    "chord": {"send": lambda task, items: chord(map(task.s, items[1:]))(task.si(items[0]))},
    "chains": {"send": chains},
    "links": {
        "send": lambda task, items: (
            [
                task.apply_async((a,), link=task.si(b))
                for a, b in zip(items[::2], items[1::2], strict=False)
            ]
            or task.delay(items[0])
        )
    },
}
"""The keywords of `scenario` for each."""


def run(cell: Cell, size: int, url: str, begin: Callable[[], None]) -> None:
    if cell.store == "rabbitmq":  # the worker shares this process, and so this result backend
        app = Celery("features", broker=url.partition("?")[0], backend="cache+memory://")
    else:
        app = Celery("features", broker=url, backend=url if cell.store == "redis" else "rpc://")
    app.conf.update(task_acks_late=True, worker_hijack_root_logger=False)
    # With a limit, Celery's solo worker waits for its next timer before it sends acknowledgements.
    app.conf.worker_prefetch_multiplier = 0
    scenario(app, size, begin, **FEATURES[cell.feature])


def scenario(app, size, begin, *, send=None, body=None, read=None, options=(), text_bytes=200):
    """Send the tasks to a worker that is busy, and then let it run them."""
    held, released, done = threading.Event(), threading.Event(), threading.Semaphore(0)

    @app.task(name="barrier")
    def barrier():
        held.set()
        released.wait()

    @app.task(name="handle", bind=True, **dict(options))
    def handle(self, order):
        if body:
            body(self)
        done.release()
        return order["id"]

    items = orders(size, text_bytes)
    WORKERS.enter_context(start_worker(app, perform_ping_check=False, loglevel="CRITICAL"))
    barrier.delay()
    held.wait()
    begin()
    sent = (send or each())(handle, items)
    released.set()
    for _ in items:
        done.acquire()
    if read:
        with allow_join_result():
            check(read(sent), list(range(size)), "results")
