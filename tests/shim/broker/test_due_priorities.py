"""ETA tasks that are due together start in order of priority, on every kind of broker."""

import time
from datetime import datetime, timezone

import pytest
from tests.waiting import wait_for

LOW_FIRST = {"rabbitmq": (0, 3, 9), "sqlite": (0, 3, 9), "redis_without_lua": (9, 3, 0)}
"""Priorities from the lowest to the highest. For Redis with Lua, see `redis_wire.test_order`."""


@pytest.mark.parametrize("broker", LOW_FIRST)
def test_due_tasks_keep_their_priority(request, deploy, tmp_path, broker):
    is_file = broker == "sqlite"
    site = deploy(
        f"sqlite:///{tmp_path}/db" if is_file else request.getfixturevalue(f"{broker}_url")
    )
    site.configure("task_queue_max_priority=10, worker_prefetch_multiplier=4")
    site.worker()
    site.send("block", "busy")
    site.notes(1)
    due_at = time.time() + 1
    for name, priority in zip(("low", "middle", "high"), LOW_FIRST[broker], strict=True):
        site.send("note", name, priority=priority, eta=datetime.fromtimestamp(due_at, timezone.utc))
    wait_for(lambda: time.time() > due_at)
    site.unblock()
    assert site.notes(5)[2:] == ["high", "middle", "low"]
