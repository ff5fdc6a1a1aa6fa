"""The features of the native API and the command line.

Each scenario prepares, calls ``begin``, handles its items, and raises unless all were handled.
"""

from __future__ import annotations

import asyncio
import io
import logging
import sqlite3
import tempfile
import threading
from collections.abc import Callable
from contextlib import closing, redirect_stdout
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cryptography.fernet import Fernet
from tests.bench.shapes.cells import check

from taskmq import App, Config, QueueConfig, Retry, StoreWrapper, batch, current_task
from taskmq.cli.main import main as command_line
from taskmq.errors import TransportUnavailable
from taskmq.streams import Streams
from taskmq.worker import Worker
from taskmq.workflow import group

from .cells import Cell, orders

logger = logging.getLogger("shop")
RETRY = Retry(max_attempts=2, base=0)


@dataclass
class Run:
    cell: Cell
    size: int
    url: str
    folder: Path
    begin: Callable[[], None]

    def __post_init__(self) -> None:
        self.orders, self.done = orders(self.size), []
        self.is_async = self.cell.api == "async"

    def app(self, **settings) -> App:
        app = App(Config(transport=self.url, concurrency=8, **settings))
        app.check_connection()
        return app

    def handler(self, body=None):
        """A task's function that counts its runs. ``body`` gets the context and the order."""

        def handle(order):
            value = body and body(current_task(), order)
            self.done.append(order)
            return value

        async def ahandle(order):
            value = body and body(current_task(), order)
            value = await value if asyncio.iscoroutine(value) else value
            self.done.append(order)
            return value

        return ahandle if self.is_async else handle

    def method(self, owner, name: str):
        return getattr(owner, f"a{name}" if self.is_async else name)

    def each(self, function, items) -> list:
        """Call the function with one item after the other."""

        async def awaited():
            return [await function(item) for item in items]

        return asyncio.run(awaited()) if self.is_async else [function(item) for item in items]

    def submit(self, calls) -> list:
        return self.each(self.method(calls[0].task.app, "submit_many"), [calls])[0]

    def drain(self, app: App, expected: int | None = None) -> None:
        drain(app, self.done, expected or self.size)


def drain(app: App, done: list, expected: int) -> None:
    """Run a worker until ``done`` has the expected length, also if jobs are delayed."""
    worker = Worker(app)
    thread = threading.Thread(target=worker.run, daemon=True)
    thread.start()
    while len(done) < expected and thread.is_alive():
        thread.join(0.02)
    worker.stop()
    thread.join()
    check(len(done), expected, "runs")


def jobs(run, *, task=(), call=None, body=None, settings=(), text_bytes=200):
    """Submit the jobs in one batch, and run them."""
    app = run.app(**dict(settings))
    handle = app.task(run.handler(body), name="handle", **dict(task))
    items = orders(run.size, text_bytes)
    run.begin()
    run.submit([handle.call(each).options(**call(each) if call else {}) for each in items])
    run.drain(app)


def singles(run, *, task=(), call=None, settings=(), expected=None):
    """Submit the jobs one by one, and run them."""
    app = run.app(**dict(settings))
    handle = app.task(run.handler(), name="handle", **dict(task))
    run.begin()
    submit = run.method(app, "submit")
    run.each(lambda o: submit(handle.call(o).options(**call(o) if call else {})), run.orders)
    run.drain(app, expected and expected(run.orders))


def tenants(items):
    return len({each["tenant"] for each in items})


def fail_once(ctx, order):
    if ctx.attempt == 1:
        raise ConnectionError(order["id"])


def progress(run):
    jobs(run, body=lambda ctx, order: run.method(ctx, "progress")("SENDING", {"id": order["id"]}))


def charge(order: dict) -> int:
    return order["id"]


def one_step(run):
    jobs(run, body=lambda ctx, order: run.method(ctx, "step")("charge", charge, order))


def steps(ctx, items):
    for order in items:
        ctx.step("charge", charge, order)


def iterate(ctx, items):
    for _ in ctx.iterate("all", items, state={}):
        pass


def job_logs(run):
    logging.disable(logging.NOTSET)
    logger.setLevel(logging.INFO)
    logging.getLogger().addHandler(logging.NullHandler())
    jobs(run, settings={"job_logs": True}, body=lambda _, o: logger.info("sent %s", o["id"]))


def payloads(run):
    settings = {"payload_store": run.folder.as_uri(), "offload_above": 4096}
    jobs(run, settings=settings, text_bytes=20_000, body=lambda _, order: order)


def unused_payload_store(run):
    settings = {"payload_store": run.folder.as_uri(), "offload_above": 4096}
    jobs(run, settings=settings, body=succeed)


def batches(run):
    app = run.app()
    handle = app.task(batch(100)(lambda items: run.done.extend(items)), name="handle")
    run.begin()
    run.submit([handle.call(each) for each in run.orders])
    run.drain(app)


def long_job(run, *, body):
    """One job handles all items."""
    app = run.app()

    @app.task(name="export")
    def export():
        body(current_task(), run.orders)
        run.done.append(None)

    export.delay()
    run.begin()
    run.drain(app, 1)


def signals(run, *, is_paced):
    """One job receives them all: early, or each while it waits."""
    app, received = run.app(), threading.Semaphore(0)

    def note(number):
        if number == len(run.done):
            run.done.append(number)
            received.release()

    def receive():
        for number in range(run.size):
            current_task().wait_for("order")
            note(number)

    async def areceive():
        for number in range(run.size):
            await current_task().await_for("order")
            note(number)

    def send():
        for order in run.orders:
            job.signal("order", order)
            if is_paced:
                received.acquire()

    job = app.task(areceive if run.is_async else receive, name="receive").delay()
    run.begin()
    threading.Thread(target=send).start() if is_paced else send()
    run.drain(app)


def children(run):
    app = run.app()
    handle = app.task(run.handler(), name="handle")
    calls = [handle.call(each) for each in run.orders]
    app.task(lambda: current_task().run("all", calls), name="parent").delay()
    run.begin()
    run.drain(app)


def stream(run, *, task=(), body=None):
    app = run.app()
    streams = Streams(app)
    streams.subscribe("orders", group="shop", name="handle", **dict(task))(run.handler(body))
    run.begin()
    run.each(lambda all_: run.method(streams, "publish_many")("orders", all_), [run.orders])
    run.drain(app)


def spool(run):
    """Submit one by one during an outage, and run the jobs after it."""
    is_down = True

    class Outage(StoreWrapper):
        def enqueue(self, *args, **kwargs):
            if is_down:
                raise TransportUnavailable("the store is down")
            return super().enqueue(*args, **kwargs)

    app = App(Config(transport=run.url, concurrency=8, spool=str(run.folder / "spool.db")))
    app.wrap_transport(Outage)
    handle = app.task(run.handler(), name="handle")
    run.begin()
    run.each(run.method(handle, "delay"), run.orders)
    is_down = False
    run.drain(app)


def outbox(run):
    """One transaction for each job, in a SQLite database."""
    app = run.app(outbox=f"sqlite:///{run.folder}/shop.db")
    handle = app.task(run.handler(), name="handle")
    with closing(sqlite3.connect(run.folder / "shop.db")) as connection:
        run.begin()
        for order in run.orders:
            with connection:
                connection.execute("BEGIN IMMEDIATE")
                handle.call(order).submit(connection=connection)
    run.drain(app)


def results(run, *, wait):
    """Another thread runs the jobs, while this one waits for their results."""
    app = run.app()
    handle = app.task(run.handler(lambda _, order: order["id"]), name="handle")
    run.begin()
    thread = threading.Thread(target=run.drain, args=(app,))
    thread.start()
    check(wait(run, [handle.call(each) for each in run.orders]), list(range(run.size)), "results")
    thread.join()


def in_turn(run, calls):
    return run.each(lambda job: run.method(job, "get")(), run.submit(calls))


def as_group(run, calls):
    return run.each(lambda job: run.method(job, "get")(), [group(calls).submit()])[0]


def gathered(run, calls):
    async def gather(handles):
        return await asyncio.gather(*(job.aget() for job in handles))

    return asyncio.run(gather(run.submit(calls)))


def on_stored(run, *, action, body=None):
    """Act on stored jobs. With ``body``, they have run."""
    app = run.app()
    handle = app.task(run.handler(body), name="handle")
    handles = app.submit_many([handle.call(each) for each in run.orders])
    if body:
        Worker(app).run_until_idle()
    run.begin()
    action(app, handles)


def stored(action, body=None):
    return partial(on_stored, action=action, body=body)


def command(*words, body=None):
    def action(app, handles):
        with redirect_stdout(io.StringIO()):
            check(command_line([*words, "--app", "shop"], app=app), 0, "exit code")

    return stored(action, body)


def fail(ctx, order):
    raise ConnectionError(order["id"])


def succeed(ctx, order):
    return order["id"]


BY_TENANT = "{order[tenant]}"
BOTH, SYNC, ASYNC, CLI = ("sync", "async"), ("sync",), ("async",), ("cli",)
FEATURES: dict[str, tuple[tuple[str, ...], Callable[[Run], None]]] = {
    "plain": (BOTH, jobs),
    "large": (SYNC, partial(jobs, text_bytes=20_000, body=lambda _, order: order)),
    "payloads": (BOTH, payloads),
    "payloads-unused": (BOTH, unused_payload_store),
    "encryption": (
        SYNC,
        partial(jobs, settings={"encryption_keys": [Fernet.generate_key().decode()]}),
    ),
    "key": (SYNC, partial(jobs, call=lambda order: {"key": f"order:{order['id']}"})),
    "unique": (SYNC, partial(jobs, task={"unique": "{order[id]}"})),
    "dedup": (BOTH, partial(jobs, task={"dedup": "{order[id]}"})),
    "rate": (SYNC, partial(jobs, task={"rate_limit": "500/s", "rate_key": BY_TENANT})),
    "concurrency": (
        SYNC,
        partial(jobs, task={"concurrency_key": BY_TENANT, "concurrency_limit": 3}),
    ),
    "ordered": (SYNC, partial(jobs, task={"concurrency_key": BY_TENANT, "ordered": True})),
    "fair": (SYNC, partial(jobs, task={"fair_key": BY_TENANT})),
    "priorities": (SYNC, partial(jobs, call=lambda order: {"priority": order["id"] % 19 - 9})),
    "delays": (SYNC, partial(jobs, call=lambda order: {"eta": len(order["text"]) / 1000})),
    "timeouts": (ASYNC, partial(jobs, task={"timeout": 60, "expires": 3600})),
    "retries": (BOTH, partial(jobs, task={"retry": RETRY}, body=fail_once)),
    "progress": (BOTH, progress),
    "logs": (SYNC, job_logs),
    "step": (BOTH, one_step),
    "sleep": (SYNC, partial(jobs, body=lambda ctx, _: ctx.sleep("cool-off", 0.1))),
    "batches": (SYNC, batches),
    "many-steps": (SYNC, partial(long_job, body=steps)),
    "iterate": (SYNC, partial(long_job, body=iterate)),
    "children": (SYNC, children),
    "early-signals": (BOTH, partial(signals, is_paced=False)),
    "paced-signals": (BOTH, partial(signals, is_paced=True)),
    "stream": (BOTH, stream),
    "stream-dedup": (SYNC, partial(stream, task={"dedup": "{order[id]}"})),
    "stream-retries": (SYNC, partial(stream, task={"retry": RETRY}, body=fail_once)),
    "results": (BOTH, partial(results, wait=in_turn)),
    "group-result": (BOTH, partial(results, wait=as_group)),
    "gathered-results": (ASYNC, partial(results, wait=gathered)),
    "single": (BOTH, singles),
    "single-key": (BOTH, partial(singles, call=lambda order: {"key": f"order:{order['id']}"})),
    "single-unique": (SYNC, partial(singles, task={"unique": BY_TENANT}, expected=tenants)),
    "single-debounce": (SYNC, partial(singles, task={"unique": "{order[id]}", "debounce": 0.1})),
    "single-capacity": (
        SYNC,
        partial(singles, settings={"queues": {"default": QueueConfig(capacity=10**6)}}),
    ),
    "single-spool": (SYNC, spool),
    "single-outbox": (SYNC, outbox),
    "search": (SYNC, stored(lambda app, _: list(app.jobs(task="handle", arguments={"order": 1})))),
    "states": (SYNC, stored(lambda app, _: [job.state for job in app.jobs()])),
    "revoke-ids": (SYNC, stored(lambda app, jobs: app.revoke_jobs([job.id for job in jobs]))),
    "single-position": (SYNC, stored(lambda _, jobs: [job.position() for job in jobs])),
    "single-reschedule": (SYNC, stored(lambda _, jobs: [job.reschedule("1h") for job in jobs])),
    "jobs": (CLI, command("jobs", "--limit", "1000000")),
    "revoke": (CLI, command("revoke", "--task", "handle", "--yes")),
    "purge": (CLI, command("purge", "--queue", "default", "--yes")),
    "purge-finished": (CLI, command("purge", "--finished", "--yes", body=succeed)),
    "dlq-list": (CLI, command("dlq", "list", "--limit", "1000000", body=fail)),
    "dlq-replay": (CLI, command("dlq", "replay", "--all", body=fail)),
    "dlq-purge": (CLI, command("dlq", "purge", "--all", "--yes", body=fail)),
}
"""The interfaces and the scenario of each. Those named ``single…`` make one call for each item."""


def run(cell: Cell, size: int, url: str, begin: Callable[[], None]) -> None:
    with tempfile.TemporaryDirectory(prefix="taskmq-bench-") as folder:
        FEATURES[cell.feature][1](Run(cell, size, url, Path(folder), begin))
