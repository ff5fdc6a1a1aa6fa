"""Passes a marker through every feature, and checks that it comes back."""

import asyncio
import logging
import sqlite3
from contextlib import closing
from pathlib import Path

from taskmq import App, Config, Retry, batch, current_task
from taskmq.errors import RejectJob
from taskmq.schedule import every
from taskmq.transport.documents import job_logs
from taskmq.workflow import Workflow

config = Config.from_env(
    job_logs=True,
    keep_arguments=1000,
    outbox="sqlite:///data/shop.db",
    payload_store=f"file://{Path.cwd()}/data/payloads",
    offload_above=4000,
    concurrency=2,
)
app = App(config)


def mark(tag):
    return f"PLANTED<{tag}>"


@app.task(name="echo")
def echo(value):
    return value


@app.task(name="make")
def make(tag, times=1):
    return mark(tag) * times


@app.task(name="packed", compression="zlib")
def packed(value):
    return len(value)


@app.task(name="limited", concurrency_key="{a}", rate_limit="1/h", rate_key="{b}", fair_key="{c}")
def limited(a, b, c):
    return 1


@app.task(name="debounced", unique="{key}", debounce=3600)
def debounced(key, value):
    return value


@app.task(name="fail", retry=Retry(max_attempts=2))
def fail():
    if current_task().attempt == 1:
        raise current_task().retry(delay=0, error=ValueError(mark("history")))
    raise ValueError(mark("error"))


@app.task(name="reject")
def reject(edited=None):
    raise RejectJob(mark("reason") * 60)


@app.task(name="delegate")
def delegate():
    return current_task().replace(echo.call(mark("replacement")))


@app.task(name="many")
@batch(2, wait=0.05)
def many(items):
    return items


@app.task(name="stepped")
def stepped():
    job, state = current_task(), {}
    logging.getLogger("shop").warning(mark("log"))
    job.progress(mark("progress state"), mark("progress"))
    value = job.step(mark("step name"), mark, "step")
    for _ in job.iterate("loop", lambda cursor: [mark("cursor")], cursor=str, state=state):
        state["seen"] = mark("loop state")
    child = job.run("child", make.call("child"))
    signal = job.wait_for(mark("signal name"))
    return [value, child, signal] == [mark("step"), mark("child"), mark("signal")]


app.schedule(every("echo", seconds=3600, args=[mark("schedule")]))


def in_outbox(tag):
    flow = Workflow(mark(f"{tag} plan"))
    flow.add(echo.call(mark(tag)).options(concurrency_key=mark(f"{tag} key")))
    with closing(sqlite3.connect("data/shop.db")) as connection, connection:
        return flow.submit(app, connection=connection)


async def from_a_loop():
    return await (await echo.adelay(mark("async"))).aget(60)


def with_a_worker():
    steps = stepped.delay()
    steps.signal(mark("signal name"), mark("signal"), key=mark("signal key"))
    assert steps.get(60) is True
    assert steps.progress.meta == mark("progress")
    assert steps.steps.steps[0].name == mark("step name")
    assert make.delay("result").get(60) == mark("result")
    assert make.delay("large result", 500).get(60) == mark("large result") * 500
    assert packed.delay(mark("large argument") * 500).get(60) == 11500
    assert packed.delay(mark("compressed") * 100).get(60) == 1900
    assert packed.delay(mark("kept")).get(60) == 13
    assert asyncio.run(from_a_loop()) == mark("async")
    assert delegate.delay().get(60) == mark("replacement")
    assert in_outbox("relayed").get(60) == mark("relayed")
    for job in app.submit_many([many.call(mark("batch"))] * 2):
        assert job.get(60) == mark("batch")
    assert limited.delay(mark("concurrency"), mark("rate"), mark("fair")).get(60) == 1
    once = echo.call(1).options(dedup=mark("dedup"))
    assert once.submit().get(60) == 1
    assert mark("dedup") in str(once.submit().get(60, propagate=False))
    failed = fail.delay()
    assert failed.get(60, propagate=False).message == mark("error")
    assert mark("history") in failed.record.history[0].detail
    rejected = reject.delay()
    assert rejected.get(60, propagate=False).reason == mark("reason") * 60
    flow = Workflow(mark("plan"))
    flow.add(echo, flow.add(make, "input", name=mark("node")))
    assert flow.submit(app).get(60) == mark("input")
    return steps.id, rejected.id


def without_a_worker(steps_id, rejected_id):
    assert mark("log") in job_logs.load(app.transport, steps_id).lines[0].text
    app.dead_letters.replay(rejected_id, args=[mark("edit")])
    keys = {"key": mark("key"), "unique": mark("unique")}
    context = {"headers": {"user": mark("header")}, "trace": {"baggage": mark("trace")}}
    echo.call(mark("argument")).options(**keys, **context).submit()
    packed.delay(mark("compressed") * 100)
    limited.delay(mark("concurrency"), mark("rate"), mark("fair"))
    assert len({debounced.delay(mark("debounce"), value).id for value in (1, 2)}) == 1
    in_outbox("outbox")
    offline = config.replace(transport=f"unix://{Path.cwd()}/none.sock")
    with App(offline.replace(spool="data/spool.db", publish_timeout=0.1)) as cut_off:
        cut_off.call("echo", mark("spool")).options(key=mark("spool key")).submit()
