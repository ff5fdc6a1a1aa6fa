"""Retries, termination, signals and names in the live workers of a converted app."""

import base64
import socket

import pytest

from taskmq.compat import ConvertedApp
from taskmq.errors import EncodeError
from taskmq.execution.executor import Executor
from taskmq.transport import Reservation
from taskmq.workflow import chain

PROGRAM = """
import sys
import threading
from taskmq import compat
from taskmq.errors import SoftTimeLimit

app = compat.ConvertedApp(**SETTINGS)

def say(*words):
    print(*words, flush=True)

@app.task(name="names")
def names():
    return ["a", "b", "c"]

@app.task(name="send", bind=True, retry=compat.celery_retry(base=0, retry_on=(OSError,)))
DEF send(self, waiting, how, sent=""):
    self.request.kwargs["sent"] = sent + waiting.pop(0)
    if not waiting:
        return self.request.kwargs["sent"]
    if how == "method":
        raise self.retry(countdown=0)
    if how == "request":
        raise self.request.retry(delay=0)
    if how == "new arguments":
        raise self.retry(args=(["z"], how), countdown=0)
    if how == "unencodable":
        waiting.append(threading.Lock())
    raise OSError("down")

@app.task(name="catches", bind=True)
DEF catches(self, raises):
    try:
        return self.request.retries or self.retry(countdown=0)
    except Exception as error:
        say("caught", error)
        if raises:
            raise ValueError("from the handler")

@app.task(name="fails", retry=compat.celery_retry(max_attempts=2, base=0, retry_on=(OSError,)),
          before_start=lambda task, ctx: say("before_start after", order.pop()))
DEF fails():
    raise OSError("down")

order = []
compat.on_signal(app, "task_prerun", sender=fails)(lambda **_: order.append("task_prerun"))

@compat.on_signal(app, "task_retry", sender=fails)
def retried(reason, **_):
    say("task_retry", sys.exc_info()[1] is reason, repr(reason.exc))

@compat.on_signal(app, "task_failure", sender=fails)
def failed(**_):
    say("task_failure", repr(sys.exc_info()[1]))

hooks = {name: lambda *_, name=name: say("hook", name) for name in ("on_failure", "after_return")}

@app.task(name="holds", bind=True, celery={"track_started": True}, **hooks)
def holds(self):
    try:
        say("holding on", self.request.hostname)
        threading.Event().wait()
    except (SystemExit, SoftTimeLimit) as error:
        say("released by", type(error).__name__)
        if isinstance(error, SystemExit):
            raise
"""
ONE_JOB = Reservation(queues={"celery": 1}, worker="test", lease=600, limit=1)
STORES = ["sqlite", "redis", "postgres", "rabbitmq"]
POOLS = ["solo", "threads", "processes", "asyncio"]


@pytest.fixture
def start(launcher, url):
    """Starts a worker, and returns it with an app that has none of its tasks."""
    settings = {"broker": url, "taskmq_store_results": True, "taskmq_drain_celery": False}

    def start(pool, *options):
        source = PROGRAM.replace("DEF", "async def" if pool == "asyncio" else "def")
        launcher.write(source.replace("SETTINGS", repr(settings)))
        command = ("-m", "taskmq", "worker", "-A", "proj", "-P", pool, "-c", "1", *options)
        return launcher.python(*command), web

    with ConvertedApp(**settings) as web:
        yield start


@pytest.mark.pairs("store", "pool")
@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("pool", POOLS)
def test_retries_and_their_signals_are_celerys(start, pool):
    worker, web = start(pool)
    for how in ("method", "request", "automatic"):
        assert web.call("send", list("abc"), how).submit().get(60) == "abc"
    assert web.call("send", list("abc"), "new arguments").submit().get(60) == "az"
    with pytest.raises(EncodeError):
        web.AsyncResult(web.call("send", list("abc"), "unencodable").submit().id).get(60)

    step = web.task(name="send")(lambda waiting, how: None).partial("automatic")
    assert chain(web.task(name="names")(list).call(), step).submit().get(60) == "abc"

    for raises in (False, True):
        assert web.call("catches", raises).submit().get(60) == 1
        worker.wait_for("caught Retry in 0s")

    web.call("fails").submit()
    worker.wait_for("before_start after task_prerun")
    worker.wait_for("task_retry True OSError")
    worker.wait_for("task_failure OSError")


@pytest.mark.rotate("store")
@pytest.mark.parametrize("store", STORES)
def test_a_named_worker_terminates_jobs_with_the_given_signal(start):
    worker, web = start("processes", "--node", "gpu@%h")
    node = f"gpu@{socket.gethostname()}"
    for signal, error in (("SIGUSR1", "SoftTimeLimit"), ("SIGKILL", None), (None, "SystemExit")):
        result = web.AsyncResult(web.call("holds").submit().id)
        worker.wait_for(f"holding on {node}")
        assert (result.state, result.info["hostname"]) == ("STARTED", node)
        result.revoke(terminate=True, signal=signal)
        if error:
            worker.wait_for(f"released by {error}")
        result.get(60, propagate=False)
    assert result.state == "REVOKED"
    assert web.control.ping([node]) == [{node: {"ok": "pong"}}]
    assert list(web.control.inspect().active()) == [node]
    assert worker.stop() == 0
    assert worker.output.count("released by") == 2
    assert worker.output.count("hook ") == 1  # after the job that handled SIGUSR1 and returned


def test_changed_arguments_are_encrypted_and_offloaded(tmp_path):
    app = ConvertedApp(
        broker=f"sqlite:///{tmp_path}/jobs.db",
        taskmq_store_results=True,
        taskmq_drain_celery=False,
        taskmq_encryption_keys=(base64.urlsafe_b64encode(bytes(range(32))).decode(),),
        taskmq_payload_store=(tmp_path / "payloads").as_uri(),
        taskmq_offload_above=1024,
    )

    @app.task(name="grow", bind=True)
    def grow(self, words):
        if self.request.retries < 2:
            words.append("confidential" * 200)
            raise self.retry(countdown=0)
        return len(words)

    with app:
        result = grow.delay([])
        while taken := app.transport.exchange((), ONE_JOB).deliveries:
            app.transport.settle([Executor(app._runtime).execute(taken[0]).settlement])
        assert result.get(60) == 2
        files = [each for each in tmp_path.rglob("*") if each.is_file()]
        assert any("payloads" in each.parts for each in files)
        assert not any(b"confidential" in each.read_bytes() for each in files)
