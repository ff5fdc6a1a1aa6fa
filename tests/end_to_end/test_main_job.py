"""A producer and a worker, each a process, on every store and broker: a result, a retry, a failure
and a workflow."""

import json

import pytest
from tests import services
from tests.waiting import PATIENCE

NATIVE = """
import os
from taskmq import App, Config, RemoteError, Retry, current_task
from taskmq.workflow import chord

app = App(Config(transport=os.environ["BROKER"]))

@app.task(name="add", retry=Retry(max_attempts=2, base=0.01))
def add(x, y):
    if x == "flaky":
        return 1 // (current_task().attempt - 1)
    return x + y

@app.task(name="total")
def total(numbers):
    return sum(numbers)

def produce(timeout):
    plain, retried, failed = add.delay(2, 3), add.delay("flaky", 0), add.delay(2, None)
    joined = chord([add.call(n, n) for n in range(4)], total.partial()).submit()
    try:
        failed.get(timeout)
    except RemoteError as error:
        return [each.get(timeout) for each in (plain, retried, joined)], "TypeError" in str(error)
"""
CELERY = """
import json, os
from celery import Celery, chord

app = Celery("proj", broker=os.environ["BROKER"], backend=os.environ["BACKEND"])
app.conf.broker_transport_options = json.loads(os.environ["OPTIONS"])

@app.task(name="add", bind=True)
def add(self, x, y):
    if x == "flaky" and not self.request.retries:
        raise self.retry(countdown=0)
    return self.request.retries if x == "flaky" else x + y

@app.task(name="total")
def total(numbers):
    return sum(numbers)

def produce(timeout):
    plain, retried, failed = add.delay(2, 3), add.delay("flaky", 0), add.delay(2, None)
    joined = chord([add.s(n, n) for n in range(4)], total.s()).delay()
    error = failed.get(timeout, propagate=False)
    return [each.get(timeout) for each in (plain, retried, joined)], type(error) is TypeError
"""
PRODUCE = f"import json, proj; print(json.dumps(proj.produce({PATIENCE})))"
STORES = [
    "sqlite",
    pytest.param("redis", marks=pytest.mark.real_start),
    "redis_without_lua",
    "postgres",
    "rabbitmq",
]


@pytest.fixture
def sqlite_url(tmp_path):
    return f"sqlite:///{tmp_path}/jobs.db"


def run_program(launcher, source, worker, **variables):
    launcher.write(source)
    launcher.environment.update(XDG_STATE_HOME=launcher.folder, **variables)
    process = launcher.python("-m", *worker)
    assert launcher.ask(PRODUCE) == [[5, 1, 12], True]
    assert process.stop() == 0


@pytest.mark.parametrize("store", STORES)
def test_a_native_program(request, launcher, sqlite_url, store):
    url = request.getfixturevalue(f"{store}_url")
    if store == "rabbitmq":
        url += f"?state={sqlite_url}"
    worker = ["taskmq", "worker", "-A", "proj:app", "-P", "processes", "-c", "2"]
    run_program(launcher, NATIVE, worker, BROKER=url)


@pytest.mark.parametrize("broker", [*STORES, "sqs"])
def test_a_celery_program(request, launcher, start_service, broker):
    options, variables = {}, {}
    if broker == "sqs":
        moto = start_service(services.Moto)
        url, variables = moto.url, moto.client_environment
        options = {**moto.transport_options, "wait_time_seconds": 1, "polling_interval": 0.05}
    else:
        url = request.getfixturevalue(f"{broker}_url")
    if broker in ("rabbitmq", "sqs"):
        backend = request.getfixturevalue("redis_url")
    else:
        backend = url if broker.startswith("redis") else "rpc://"
    worker = ["celery", "-A", "proj", "worker", "-c", "2", "--without-mingle"]
    variables |= {"BROKER": url, "BACKEND": backend, "OPTIONS": json.dumps(options)}
    run_program(launcher, CELERY, worker, **variables)


@pytest.mark.real_start
@pytest.mark.pairs("command", "pool")
@pytest.mark.system
@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio"])
@pytest.mark.parametrize("command", ["taskmq", "celery"])
def test_the_other_pools_start_in_a_new_interpreter(launcher, redis_url, command, pool):
    """The tests above start the process pools on Redis, and green pools are never forked."""
    source = NATIVE if command == "taskmq" else CELERY
    worker = [command, "-A", "proj:app", "worker", "-P", pool]
    run_program(launcher, source, worker, BROKER=redis_url, BACKEND=redis_url, OPTIONS="{}")
