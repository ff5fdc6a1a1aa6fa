"""Every store searches newest first, and a cursor visits each match once."""

import importlib
from contextlib import closing

import pytest

from taskmq import App, Config, JobState
from taskmq.admin.jobs import search
from taskmq.testing import TransportWrapper, worker_for
from taskmq.transport import Reservation
from taskmq.transport.scans import JobScan


@pytest.fixture(params=["memory", "sqlite", "redis", "redis_without_lua", "postgres"])
def app(request, tmp_path, monkeypatch):
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    url = local.get(request.param) or request.getfixturevalue(f"{request.param}_url")
    if request.param in ("sqlite", "postgres"):
        module = importlib.import_module(f"taskmq.transports.{request.param}.scan")
        monkeypatch.setattr(module, "WINDOW", 4)
    with closing(App(Config(transport=url))) as made:
        yield made


def all_ids(store, **fields):
    found, cursor = [], ""
    while cursor is not None:
        page = search(store, JobScan(limit=2, **fields), cursor)
        found += [job.id for job in page.jobs]
        cursor = page.cursor
    return found


def test_paging_works_with_each_filter(app):
    tasks = [app.task(name=name, queue=name)(lambda n: 1 / (n % 3)) for name in "ab"]
    ids = [tasks[n % 2].delay(n).id for n in range(13)]
    with worker_for(app) as worker:
        worker.run_until_idle()
    queued = [tasks[0].delay(1).id for _ in range(3)]
    store = app.transport
    assert all_ids(store) == (ids + queued)[::-1]
    assert all_ids(store, task="b") == all_ids(store, queue="b") == ids[1::2][::-1]
    assert all_ids(store, state=JobState.FAILED) == ids[::3][::-1]
    assert all_ids(store, state=JobState.QUEUED) == queued[::-1]
    boundary = store.get(queued)[0].enqueued_at
    assert all_ids(store, since=boundary) == queued[::-1]
    assert all_ids(store, until=boundary) == ids[::-1]
    assert all_ids(store, in_workflow=True) == []
    assert all_ids(TransportWrapper(store), task="b") == ids[1::2][::-1]
    assert all_ids(store, task_part="B") == all_ids(store, task="b")
    assert all_ids(store, task_part="%") == all_ids(store, task_part=".") == []
    store.reserve(Reservation(worker="w", queues={"a": 1}, limit=3, lease=60))
    assert all_ids(store, state=JobState.RUNNING) == queued[::-1]
