"""The shapes as Celery canvases, for whichever ``celery`` is installed."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import ExitStack

import celery.result
import celery.worker.state
from celery import Celery, chain, chord, group
from celery.contrib.testing.worker import start_worker

from .cells import Cell, Stage, check

WORKERS = ExitStack()
"""Never closed: the worker ends with its process, since a shutdown is not measured."""


def run(cell: Cell, size: int, url: str, begin: Callable[[], None]) -> None:
    """Take one canvas to the cell's ending. Raises if it ends otherwise."""
    app = Celery("shapes", broker=url, backend=url if cell.store == "redis" else "rpc://")
    app.conf.update(task_acks_late=True, worker_hijack_root_logger=False)
    stage, held, released = Stage(cell), threading.Event(), threading.Event()

    @app.task(name="barrier")
    def barrier():
        held.set()
        released.wait()

    canvas = _canvas(app, cell, size, stage)
    WORKERS.enter_context(start_worker(app, perform_ping_check=False, loglevel="CRITICAL"))
    barrier.delay()
    held.wait()
    begin()
    result = canvas.apply_async()
    if cell.ending == "revoked":
        ids = list(_ids_of(result))
        app.control.revoke(ids)
        if not hasattr(app, "_taskmq_engine"):  # Celery's busy solo worker hears no broadcast
            celery.worker.state.revoked.update(ids)
    released.set()
    if cell.ending != "success":
        stage.wait_for(0 if cell.ending == "revoked" else size)
        _outcome(barrier.delay())
    if cell.ending == "retried":
        stage.is_broken = False
        _replay(app)
        stage.wait_for(2 * size)
        for _ in range(3):  # until the steps after the wide stage have overwritten their failures
            _outcome(barrier.delay())
    if cell.ending in ("success", "retried"):
        check(_outcome(result), cell.expected(size), "result")
    else:
        check(stage.runs, 0 if cell.ending == "revoked" else size, "runs")
        check(result.successful(), False, "successful")


def _outcome(result):
    return result.get(disable_sync_subtasks=False)


def _replay(app: Celery) -> None:
    from taskmq.records import JobFilter

    store = app._taskmq_engine().transport
    store.replay([job.id for job in store.find(JobFilter(dead=True, limit=10**6))], {})


def _ids_of(result):
    while result is not None:
        if isinstance(result, celery.result.ResultSet):
            for member in result.results:
                yield from _ids_of(member) if member.parent != result.parent else [member.id]
        else:
            yield result.id
        result = result.parent


def _canvas(app: Celery, cell: Cell, size: int, stage: Stage):
    numbers = range(size)

    @app.task(name="source")
    def source():
        return cell.value

    @app.task(name="measure", throws=(ConnectionError,))
    def measure(value):
        stage.run()
        return len(value)

    @app.task(name="produce", throws=(ConnectionError,))
    def produce(number):
        stage.run()
        return cell.value

    @app.task(name="echo")
    def echo(value):
        return value

    @app.task(name="total")
    def total(values):
        return sum(map(len, values))

    @app.task(name="expand", bind=True)
    def expand(self):
        return self.replace(chord(map(produce.s, numbers), total.s()))

    @app.task(name="spawn", bind=True)
    def spawn(self):
        for number in numbers:
            self.add_to_chord(produce.s(number))
        return ""

    shapes = {
        "fan-out": lambda: chain(source.s(), group([measure.s() for _ in numbers])),
        "fan-in": lambda: chord([produce.s(n) for n in numbers], total.s()),
        "wide": lambda: chord(
            [produce.s(n) for n in numbers], group([echo.si(0) for _ in numbers])
        ),
        "chains": lambda: chord([produce.s(n) | echo.s() for n in numbers], total.s()),
        "map": expand.s,
        "extend": lambda: chord([spawn.s()], total.s()),
    }
    return shapes[cell.shape]()
