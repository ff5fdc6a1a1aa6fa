"""An error before a task's body, or in ``on_failure``, is reported as a failure, once."""

import pytest

PROBE = """
from celery import Task, signals

def on_task_init(task_id, task):
    if task_id == "before":
        raise OSError("no database")

app.loader.on_task_init = on_task_init

class Noting(Task):
    def on_failure(self, exc, task_id, *_):
        note(f"on_failure {exc!r}")
        if task_id == "hook":
            raise RuntimeError("broken hook")

signals.task_failure.connect(lambda exception, **_: note(f"signal {exception!r}"), weak=False)

@app.task(name="doomed", base=Noting)
def doomed():
    raise KeyError("body")

@app.task(name="errback")
def errback(request, error, traceback):
    stored = app.backend.get_task_meta(request.id)
    note(f"errback {error!r}, stored {stored['status']} {stored['result']!r}")

@app.task(name="start")
def start(task_id):
    doomed.apply_async(task_id=task_id, link_error=errback.s())
"""


@pytest.fixture
def redis(redis_url, deploy):
    return deploy(redis_url)


@pytest.mark.pairs("broker", "pool")
@pytest.mark.parametrize("broker", ["redis", "rabbit", "no_lua", "sqs"])
@pytest.mark.parametrize("pool", ["prefork", "threads", "solo", "gevent", "asyncio"])
def test_every_observer_sees_the_failure(request, redis_url, broker, pool):
    site = request.getfixturevalue(broker)
    site.configure(f"result_backend={redis_url!r}", PROBE)
    worker = site.worker("-P", pool)
    expected = []
    for where, error in (("before", "OSError('no database')"), ("hook", "KeyError('body')")):
        site.send("start", where)
        expected += [
            f"errback {error}, stored FAILURE {error}",
            f"on_failure {error}",
            f"signal {error}",
        ]
        site.notes(len(expected))
    assert worker.stop() == 0
    assert site.notes(len(expected)) == expected
