"""Servers that restrict scripts or lack newer commands work without a setting."""

from contextlib import closing

import pytest
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store, wanted
from tests.services.redis_like import RedisLike
from tests.shim.known_tasks import known
from tests.shim.redis_wire.conftest import Site
from tests.waiting import PATIENCE

from celery import chain, chord
from taskmq import JobState
from taskmq.records import JobFilter
from taskmq.streams import cleanup
from taskmq.streams.server import StreamServer
from taskmq.transport import Ack

pytestmark = pytest.mark.integration

SERVERS = {
    "declared keys": ("declared keys", [], False),
    "6.0": ("6.0", [], True),
    "6.0 without Lua": ("6.0", ["-@scripting"], False),
    "6.0 without SELECT": ("6.0", ["-select"], True),
}
TASKS = """
app.task(name="sum")(lambda values: sum(values))

@app.task(name="second_try", bind=True)
def second_try(self):
    if not self.request.retries:
        raise self.retry(countdown=0.01)
    return 4
"""


@pytest.fixture(params=SERVERS)
def hosted(request, start_service):
    kind, rules, runs_lua = SERVERS[request.param]
    server = start_service(services.Redis)
    server.cli("ACL", "SETUSER", "default", *rules)
    with RedisLike(server, kind) as proxy:
        yield proxy.url, runs_lua


def test_a_celery_program_runs(program, hosted):
    with closing(Site(program, hosted[0])) as site:
        site.tasks(TASKS)
        app = site.app()
        mark = known(app, "mark")
        results = [
            *(app.send_task("mark", [number]) for number in (1, 1)),
            chain(mark.clone([2]), mark.clone()).delay(),
            chord([mark.clone([1]), mark.clone([2])], known(app, "sum"), app=app).delay(),
            app.send_task("second_try"),
        ]
        site.worker("-c", "2")
        assert [each.get(PATIENCE) for each in results] == [1, 1, 2, 3, 4]
        assert all(site.redis.exists(f"celery-task-meta-{each.id}") for each in results)


def test_native_jobs_run(hosted):
    url, runs_lua = hosted
    with closing(open_store(url)) as store:
        batch = [job(), job()]
        store.enqueue(batch)
        assert store.lua_enabled is runs_lua
        assert [each.created for each in store.enqueue([*batch, job()])] == [False, False, True]
        assert len(store.find(JobFilter(states=(JobState.QUEUED,)))) == 3
        store.settle([Ack(each) for each in store.reserve(wanted(3))])
        store.maintain()
        assert store.get([batch[0].envelope.id])[0].state is JobState.SUCCEEDED


def test_a_stream_is_trimmed_on_6_0(start_service):
    with RedisLike(start_service(services.Redis), "6.0") as proxy:
        server = StreamServer(proxy.url, "orders")
        ids = [server.call("XADD", "orders", "*", "n", str(number)) for number in range(5)]
        server.call("XGROUP", "CREATE", "orders", "group", ids[2])
        cleanup.trim(server)
        assert [entry[0] for entry in server.call("XRANGE", "orders", "-", "+")] == ids[3:]
        server.link.close()
