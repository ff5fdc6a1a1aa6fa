"""``--autoscale``: the program's own `Autoscaler`, and bounds that change while the worker runs."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import psutil
import pytest
from kombu.exceptions import OperationalError
from tests.waiting import wait_for

from celery import Celery
from celery.concurrency.base import BasePool
from celery.worker import WorkController, autoscale, state


class Pool(BasePool):
    """Slots that come and go at once; ``waits`` tasks are in the queues."""

    waits = 0
    fixed = False

    def grow(self, n: int = 1) -> None:
        if self.fixed:
            raise ValueError("it cannot grow")
        assert self.limit is not None
        self.limit += n

    def shrink(self, n: int = 1) -> None:
        if self.fixed:
            raise ValueError("it cannot shrink")
        self.grow(-n)

    def backlog(self) -> int:
        return self.waits


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Sets the time."""

    def at(seconds: float) -> None:
        monkeypatch.setattr(autoscale, "monotonic", lambda: seconds)

    at(0.0)
    return at


@pytest.fixture
def pool() -> Pool:
    return Pool(2)


@pytest.mark.unit
def test_slots_follow_the_load_within_the_bounds(pool: Pool, now: Any) -> None:
    scaler = autoscale.Autoscaler(pool, 10, 2, keepalive=30)
    now(100)
    pool.waits = 7
    scaler.maybe_scale()
    assert pool.limit == 7
    pool.waits = 50
    scaler.maybe_scale()
    assert pool.limit == 10
    pool.waits = 0
    now(130)
    scaler.maybe_scale()
    assert pool.limit == 10  # not for 30 seconds yet
    now(131)
    scaler.maybe_scale()
    assert pool.limit == 2
    assert scaler.info() == {"max": 10, "min": 2, "current": 2, "qty": 0}


@pytest.mark.unit
def test_an_arriving_task_postpones_shrinking_through_its_hook(pool, now):
    received = []

    class Own(autoscale.Autoscaler):
        def on_task_received(self, req):
            received.append(req)
            super().on_task_received(req)

    scaler = Own(pool, 10, 1, keepalive=30)
    now(100)
    pool.waits = 2
    scaler.maybe_scale("request")
    pool.waits = 0
    now(130)
    scaler.maybe_scale()
    assert (received, pool.limit) == (["request"], 2)
    now(131)
    scaler.maybe_scale()
    assert pool.limit == 1


@pytest.mark.unit
def test_tasks_held_by_the_worker_count_as_load(
    pool: Pool, now: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    scaler = autoscale.Autoscaler(pool, 10, 2)
    monkeypatch.setattr(state, "reserved_requests", {object(), object(), object()})
    pool.waits = 2
    assert scaler.qty == 5


@pytest.mark.unit
def test_a_task_that_finds_all_slots_busy_delays_scaling_down(pool: Pool, now: Any) -> None:
    scaler = autoscale.Autoscaler(pool, 4, 2, keepalive=30)
    now(100)
    scaler.scale_up(2)
    pool.waits = 4
    now(120)
    scaler.on_task_received(object())
    pool.waits = 0
    now(140)
    scaler.maybe_scale()
    assert pool.limit == 4
    now(151)
    scaler.maybe_scale()
    assert pool.limit == 2


@pytest.mark.unit
def test_new_bounds_apply_immediately(pool: Pool, now: Any) -> None:
    scaler = autoscale.Autoscaler(pool, 10, 2)
    scaler.scale_up(6)
    assert scaler.update(max=5) == (5, 2)
    assert pool.limit == 5
    pool.shrink(3)
    assert scaler.update(min=4) == (5, 4)
    assert pool.limit == 4
    pool.fixed = True
    assert scaler.update(max=1) == (1, 4)
    scaler.scale_up(1)
    assert pool.limit == 4  # the pool said no: the worker goes on


@pytest.mark.unit
def test_a_store_outage_does_not_stop_the_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    app = Celery("t", broker="memory://", set_as_current=False)
    worker = WorkController(app=app, pool="prefork", autoscale=(4, 1))
    asked: list[int] = []

    def away() -> int:
        asked.append(1)
        raise OperationalError("gone")

    monkeypatch.setattr(
        WorkController, "inspection", SimpleNamespace(waiting=away, is_suspended=False)
    )
    worker._engine = object()  # type: ignore[assignment]  # as if it ran
    scaler = autoscale.Autoscaler(worker.pool, 4, 1)
    scaler.maybe_scale()
    assert (asked, worker.pool.num_processes) == ([1], 1)


@pytest.mark.unit
def test_the_store_is_not_queried_for_every_task(monkeypatch: pytest.MonkeyPatch) -> None:
    app = Celery("t", broker="memory://", set_as_current=False)
    worker = WorkController(app=app, pool="prefork", autoscale=(4, 1))
    asked: list[int] = []
    now = 100.0

    def waiting() -> int:
        asked.append(1)
        return 3

    monkeypatch.setattr(
        WorkController, "inspection", SimpleNamespace(waiting=waiting, is_suspended=False)
    )
    monkeypatch.setattr("celery.worker.engine_control.time", SimpleNamespace(monotonic=lambda: now))
    worker._engine = object()  # type: ignore[assignment]  # as if it ran
    scaler = autoscale.Autoscaler(worker.pool, 4, 1)
    for _ in range(100):
        scaler.on_task_received(object())
    assert (asked, scaler.qty) == ([1], 3)
    now += 1
    assert (scaler.qty, asked) == (3, [1, 1])


SLOW = """
import json
import pathlib
import time
from celery.worker.autoscale import Autoscaler

HERE = pathlib.Path(__file__).parent

class ByOne(Autoscaler):
    def scale_up(self, n):
        print(f"wants {n} more")
        return super().scale_up(1)

app.conf.worker_autoscaler = "proj:ByOne"

@app.task
def wait():
    while not (HERE / "go").exists():
        time.sleep(0.05)
"""


def test_a_worker_runs_a_custom_autoscaler(program: Any) -> None:
    program.add_to_tasks(SLOW)
    worker = program.ready_worker("--autoscale=3,1")
    program.ask("from proj import wait; [wait.delay() for _ in range(3)]; print(1)")
    worker.wait_for(r"wants \d more")
    worker.wait_for("Scaling up 1 processes")
    worker.wait_for("wants 1 more")  # the last one that it may have
    (program.folder / "go").touch()
    assert worker.stop() == 0
    assert "concurrency: {min=1, max=3} (prefork)" in worker.output
    assert "while other threads run" not in worker.output


@pytest.mark.unit
def test_the_autoscale_command_changes_the_bounds(pool: Pool, now: Any) -> None:
    from celery.worker.control import autoscale as order
    from celery.worker.control import pool_grow

    controller = SimpleNamespace(autoscaler=autoscale.Autoscaler(pool, 10, 2))
    asked: Any = SimpleNamespace(consumer=SimpleNamespace(controller=controller, pool=pool))
    assert order(asked, max=4, min=3) == {"ok": "autoscale now max=4 min=3"}
    assert pool.limit == 3
    assert "autoscale" in pool_grow(asked)["error"]
    controller.autoscaler = None
    assert "--autoscale" in order(asked, max=4)["error"]
    assert pool_grow(asked, 2) == {"ok": "pool will grow"}
    assert pool.limit == 5
    assert json.dumps(order(asked))


PID = """
import os

@app.task
def pid():
    return os.getpid()
"""
ASK_PID = "from proj import pid; print(pid.delay().get(60))"


def has_no_children(program: Any) -> bool:
    asked = "app.control.inspect(limit=1, timeout=30).stats()"
    (stats,) = program.ask(f"import json, proj; print(json.dumps(proj.{asked}))").values()
    return (stats["pool"]["processes"], stats["autoscaler"]["current"]) == ([], 0)


def test_with_a_minimum_of_zero_every_idle_child_exits(program: Any) -> None:
    program.add_to_tasks(PID)
    worker = program.ready_worker("--autoscale=2,0", AUTOSCALE_KEEPALIVE="0.2")
    wait_for(lambda: has_no_children(program))  # also the one that it started with
    for _ in range(2):
        child = program.ask(ASK_PID)
        wait_for(lambda child=child: not psutil.pid_exists(child))
    assert has_no_children(program)
    assert worker.stop() == 0
    assert "ERROR" not in worker.output


def test_the_minimum_can_be_raised_from_zero(program: Any) -> None:
    program.ready_worker("--autoscale=2,0", AUTOSCALE_KEEPALIVE="0.2")
    wait_for(lambda: has_no_children(program))
    assert program.celery("-A", "proj", "control", "autoscale", "2", "1").returncode == 0
    assert not has_no_children(program)
