"""A producer loads little code, and its calls take a short way to Redis."""

import pytest
from tests.waiting import wait_for

from celery import Celery
from celery.exceptions import ImproperlyConfigured

pytestmark = [pytest.mark.integration, pytest.mark.real_start]

APPS = {
    "celery": "import celery\napp = celery.Celery(broker={0!r}, backend={0!r})",
    "native": "import taskmq\napp = taskmq.App(taskmq.Config(transport={0!r}))",
}
TASK = """
import json, sys

@app.task(name="add")
def add(x, y):
    return x + y
"""
MODULES = """
ours = ("celery", "kombu", "taskmq", "_taskmq")
print(json.dumps([name for name in sys.modules if name.startswith(ours)]))
"""
FRAMES = """
import traceback
from redis.connection import AbstractConnection

add.delay(1, 2), add.delay(1, 2)
send = AbstractConnection.send_packed_command

def report(*args, **kwargs):
    frames = traceback.extract_stack()
    stack = [each.name for each in frames if "packages/redis" not in each.filename]
    print(json.dumps(stack[stack.index("delay") : -1]))
    return send(*args, **kwargs)

AbstractConnection.send_packed_command = report
add.delay(1, 2)
"""
THREADS = """
import threading
from concurrent.futures import ThreadPoolExecutor

add.delay(1, 2)
calls = [
    lambda: add.delay(1, 2),
    lambda: (add.s(1, 2) | add.s(3)).delay(),
    lambda: celery.chord([add.s(1, 2)], add.si(3, 4)).delay(),
    lambda: app.AsyncResult("unknown").state,
    lambda: app.control.revoke("unknown"),
] * 2
barrier = threading.Barrier(len(calls))
sys.setswitchinterval(1e-5)
with ThreadPoolExecutor(len(calls)) as pool:
    print(len(list(pool.map(lambda call: (barrier.wait(), call()), calls))))
"""
WORKER_CODE = (
    "celery._bridge.execution.run_job",
    "celery.app.trace",
    "celery.concurrency",
    "celery.worker",
    "taskmq.execution.executor",
    "taskmq.pools",
    "taskmq.worker",
)


@pytest.fixture
def ask(launcher, redis_url):
    return lambda api, code: launcher.ask(APPS[api].format(redis_url) + TASK + code)


def test_celery_messages_need_no_engine(ask):
    modules = ask("celery", "for _ in range(3): add.delay(1, 2)" + MODULES)
    assert not {"taskmq.app", "taskmq.tasks.context", "taskmq.transport"} & set(modules)
    assert [name for name in modules if name.startswith(WORKER_CODE)] == []


@pytest.mark.parametrize(
    ("api", "call"),
    [
        ("celery", "(add.s(1, 2) | add.s(3)).delay().state"),
        ("native", "add.delay(1, 2).state"),
        ("celery", "import taskmq_celery.wire.broker.combined; app.control"),
        ("native", "import taskmq.integrations.fastapi, taskmq.integrations.sentry"),
        ("native", "import taskmq.integrations.django.connections"),
    ],
)
def test_a_producer_of_jobs_imports_no_worker_code(ask, api, call):
    modules = ask(api, call + MODULES)
    assert "taskmq.app" in modules
    assert [name for name in modules if name.startswith(WORKER_CODE)] == []


@pytest.mark.parametrize(("api", "most"), [("celery", 14), ("native", 24)])
def test_few_frames_lie_between_delay_and_the_driver(ask, api, most):
    assert len(ask(api, FRAMES)) <= most


def test_threads_can_load_the_engine_at_the_same_time(ask):
    assert ask("celery", THREADS) == 10


@pytest.mark.parametrize("opens_store", [False, True])
def test_messages_and_jobs_share_a_connection_which_closes_with_the_app(server, opens_store):
    def connections():
        lines = server.cli("CLIENT", "LIST").splitlines()
        return {line.split()[0] for line in lines if "cmd=client" not in line}

    with Celery(broker=server.url, set_as_current=False) as app:
        app.send_task("add")
        of_kombu = connections()
        app.send_task("add")
        (own,) = connections() - of_kombu
        if opens_store:
            app._taskmq_engine().transport.get(["unknown"])
        assert connections() - of_kombu == {own}
    wait_for(lambda: own not in connections())


def test_encryption_keys_are_refused_before_a_message_is_sent(server):
    with Celery(broker=server.url, set_as_current=False, taskmq_encryption_keys="key") as app:
        with pytest.raises(ImproperlyConfigured, match="a Celery app cannot use"):
            app.send_task("add")
        assert int(server.cli("LLEN", "celery")) == 0
