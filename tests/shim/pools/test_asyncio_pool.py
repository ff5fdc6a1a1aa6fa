"""``celery worker -P asyncio``, with live workers."""

import os
import signal
import textwrap
from contextlib import ExitStack

import pytest
from tests import services
from tests.shim.conftest import Program

TASKS = """
import asyncio, contextlib, contextvars, functools, os, threading, time
from pathlib import Path
import pydantic
from celery import Task, chain, chord, current_task, group, signals
from celery.exceptions import SoftTimeLimitExceeded

shared, seen, gates = {}, {}, {}
scope = contextvars.ContextVar("scope", default=None)

@contextlib.asynccontextmanager
async def lifespan(app):
    shared["loop"] = asyncio.get_running_loop()
    yield
    Path("closed").touch()

app.conf.taskmq_lifespan = "proj:lifespan"

def on_loop():
    return asyncio._get_running_loop() is not None

def note(key, value):
    seen.setdefault(key, []).append(value)

@signals.task_prerun.connect
def prerun(task_id, task, **_):
    scope.set(task_id)
    note(task_id, ["prerun", on_loop(), task.request.id == task_id])

@signals.task_postrun.connect
def postrun(task_id, task, **_):
    note(task_id, ["postrun", on_loop(), task.request.id == scope.get() == task_id])

@app.task
async def notes(key, count):
    while len(seen.get(key, ())) < count:
        await asyncio.sleep(0.01)
    return seen[key]

@app.task(bind=True)
async def meet(self, count):
    gate = gates.setdefault(count, asyncio.Event())
    note(count, self.request.id)
    if len(seen[count]) == count:
        gate.set()
    await gate.wait()
    async def child():
        return current_task.request.id
    logger.warning("met %s", self.request.id)
    ids = [self.request.id, scope.get(), await asyncio.create_task(child())]
    ids.append(await asyncio.to_thread(lambda: self.request.id))
    return ids, shared["loop"] is asyncio.get_running_loop(), threading.active_count()

@app.task
async def double(x):
    await asyncio.sleep(0)
    assert shared["loop"] is asyncio.get_running_loop()
    return 2 * x

@app.task
async def total(values):
    return sum(values)

@app.task
def plain():
    return on_loop(), double.apply((2,)).get(disable_sync_subtasks=False)

@app.task(bind=True)
async def parent(self):
    child = await parent_of.adelay()
    return await child.aget(60) == self.request.id

@app.task(bind=True)
async def parent_of(self):
    return self.request.parent_id

class Hooks(Task):
    async def on_retry(self, exc, task_id, *args):
        note("hooks", ["retry", self.request.retries])
    def on_failure(self, exc, task_id, *args):
        note("hooks", ["failure", on_loop()])

@app.task(bind=True, base=Hooks, autoretry_for=(KeyError,), max_retries=2, default_retry_delay=0)
async def flaky(self):
    await asyncio.sleep(0)
    if not self.request.retries:
        raise self.retry()
    raise KeyError(self.request.retries)

@app.task(bind=True)
async def swap(self, x):
    return self.replace(double.s(x) | double.s())

@app.task
async def errback(request, exc, traceback):
    note("errback", type(exc).__name__)

@app.task
async def cancels_itself():
    raise asyncio.CancelledError

@app.task
async def exits():
    raise SystemExit(3)

@app.task(soft_time_limit=0.05)
async def soft(catch):
    try:
        await asyncio.wait_for(asyncio.Event().wait(), 600)
    except SoftTimeLimitExceeded:
        if not catch:
            raise
        await asyncio.sleep(0.01)
        return "caught"

@app.task(time_limit=0.05)
async def stubborn():
    for _ in range(3):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

@app.task(bind=True)
async def hold(self, name):
    progress = {"step": 1}
    self.update_state(state="HELD", meta=progress)
    progress["step"] = 2
    note(name, "started")
    logger.warning("holding %s", name)
    try:
        while not os.path.exists(name):
            await asyncio.sleep(0.01)
    except asyncio.CancelledError:
        note(name, "cancelled")
        raise
    return name

@app.task
async def blocks():
    while not os.path.exists("unblocked"): time.sleep(0.01)

class Wrapping(Task):
    def __call__(self, *args):
        try:
            return ["wrapped", super().__call__(*args)]
        except ZeroDivisionError:
            return "handled"

class AsyncWrapping(Task):
    async def __call__(self, *args):
        return ["awaited", await super().__call__(*args)]

class OwnLoop(Task):
    def __call__(self, *args):
        return asyncio.run(self.run(*args))

@app.task(base=OwnLoop)
async def own_loop():
    return shared["loop"] is asyncio.get_running_loop()

async def divide(self, x):
    await asyncio.sleep(0 if x >= 0 else 600)
    assert shared["loop"] is asyncio.get_running_loop() and self.request.id == scope.get()
    return 6 // x

wrapped = app.task(name="wrapped", bind=True, base=Wrapping)(divide)
awaited = app.task(name="awaited", bind=True, base=AsyncWrapping)(divide)

class Point(pydantic.BaseModel):
    x: int

@app.task(pydantic=True)
async def move(point: Point) -> Point:
    return Point(x=point.x + 1)

async def error_of(result):
    try:
        await result.aget(60)
    except Exception as error:
        return type(error).__name__

async def run(signature):
    return await (await signature.adelay()).aget(60)
"""


def ask(program, body):
    """Run ``body`` as a coroutine function in a client, and return its value."""
    body = textwrap.indent(textwrap.dedent(body), "    ")
    head = "import json\nfrom proj import *\nasync def main():\n"
    return program.ask(f"{head}{body}\nprint(json.dumps(asyncio.run(main())))")


@pytest.fixture(
    scope="module",
    params=[
        "redis",
        pytest.param("sqlite", marks=pytest.mark.extended),
        pytest.param("rabbitmq", marks=pytest.mark.extended),
    ],
)
def site(request, tmp_path_factory):
    program = Program(tmp_path_factory.mktemp("asyncio"))
    program.add_to_tasks(TASKS)
    with services.Redis() as redis, ExitStack() as stack:
        program.environment["CELERY_RESULT_BACKEND"] = redis.url
        if request.param == "redis":
            program.environment["CELERY_BROKER_URL"] = redis.url
        elif request.param == "rabbitmq":
            rabbitmq = stack.enter_context(services.RabbitMQ())
            program.environment["CELERY_BROKER_URL"] = rabbitmq.url
        try:
            program.running = program.ready_worker("-P", "asyncio", "-c", "200")
            yield program
        finally:
            program.close()


def test_interleaved_tasks_share_the_loop_and_keep_their_own_requests(site):
    ids, values, signals = ask(
        site,
        """
        results = await asyncio.gather(*(meet.adelay(150) for _ in range(150)))
        values = await asyncio.gather(*(each.aget(60) for each in results))
        return [each.id for each in results], values, await run(notes.s(results[0].id, 2))
        """,
    )
    assert [value[:2] for value in values] == [[[each] * 4, True] for each in ids]
    assert max(value[2] for value in values) < 75
    assert signals == [["prerun", False, True], ["postrun", False, True]]
    site.running.wait_for(rf"proj.meet\[{ids[7]}\]: met {ids[7]}")


@pytest.mark.cell("asyncio", "canvases")
@pytest.mark.cell("asyncio", "replace")
def test_canvases_replacement_and_subtasks(site):
    assert ask(
        site,
        """
        return await asyncio.gather(*map(run, [
            double.s(1) | double.s() | add.s(1),
            chord([double.s(1), double.s(2), swap.s(1)], total.s()),
            group(double.s(1), double.s(2) | double.s()),
            double.map([1, 2]),
            plain.s(),
            parent.s(),
            move.s({"x": 1}),
        ]))
        """,
    ) == [5, 10, [2, 8], [2, 4], [False, 4], True, {"x": 2}]


@pytest.mark.cell("asyncio", "retries")
def test_retries_hooks_and_failures(site):
    assert ask(
        site,
        """
        failing = (flaky.s().on_error(errback.s()) | double.s()), cancels_itself.s(), exits.s()
        errors = [await error_of(await each.adelay()) for each in failing]
        return errors, await run(notes.s("hooks", 3)), await run(notes.s("errback", 1))
        """,
    ) == [
        ["KeyError", "CancelledError", "WorkerLostError"],
        [["retry", 0], ["retry", 1], ["failure", False]],
        ["KeyError"],
    ]


def test_time_limits(site):
    assert ask(
        site,
        """
        calls = soft.s(False), stubborn.s()
        calls += wrapped.s(-1).set(time_limit=0.05), wrapped.s(-1).set(soft_time_limit=0.05)
        results = [await each.adelay() for each in calls]
        return await run(soft.s(True)), [await error_of(each) for each in results]
        """,
    ) == ["caught", ["SoftTimeLimitExceeded", *["TimeLimitExceeded"] * 2, "SoftTimeLimitExceeded"]]
    site.running.wait_for(r"proj.stubborn\[.*\] has not ended 1 s after it was cancelled")


def test_a_base_class_call_wraps_the_body(site):
    calls = "wrapped.s(2), wrapped.s(0), awaited.s(3), own_loop.s()"
    values = ask(site, f"return await asyncio.gather(*map(run, [{calls}]))")
    assert values == [["wrapped", 3], "handled", ["awaited", 2], False]


@pytest.mark.cell("asyncio", "revocation")
def test_only_terminate_cancels_a_running_task(site):
    assert ask(
        site,
        """
        kept, killed = await hold.adelay("kept"), await hold.adelay("killed")
        while (kept.state, killed.state) != ("HELD", "HELD"):
            await asyncio.sleep(0.01)
        progress = kept.info
        (active,) = app.control.inspect(limit=1, timeout=60).active().values()
        kept.revoke()
        killed.revoke(terminate=True)
        error = await error_of(killed)
        await run(notes.s("killed", 2))
        Path("kept").touch()
        await run(notes.s(kept.id, 2))
        return progress, len(active), error, await run(notes.s("kept", 1))
        """,
    ) == [{"step": 1}, 2, "TaskRevokedError", ["started"]]


def test_a_task_that_blocks_the_loop_is_named(site):
    task_id = ask(site, "return (await blocks.adelay()).id")
    site.running.wait_for(r"proj.py.*, in blocks")
    (site.folder / "unblocked").touch()
    assert ask(site, f"return await app.AsyncResult({task_id!r}).aget(60)") is None


def test_a_cold_shutdown_requeues_and_a_warm_one_finishes(program):
    program.add_to_tasks(TASKS)
    task_id = ask(program, "return (await hold.adelay('go')).id")
    first = program.ready_worker("-P", "asyncio")
    first.wait_for("holding go")
    first.stop(signal.SIGQUIT)
    (program.folder / "closed").unlink(missing_ok=True)
    second = program.ready_worker("-P", "asyncio")
    second.wait_for("holding go")
    second.send(signal.SIGTERM)
    second.wait_for("Warm shutdown")
    (program.folder / "go").touch()
    assert second.exit_code() == 0
    assert (program.folder / "closed").exists()
    assert ask(program, f"return await app.AsyncResult({task_id!r}).aget(60)") == "go"


def test_prefork_runs_async_tasks_on_the_loop_of_the_lifespan(program):
    program.add_to_tasks(TASKS)
    program.ready_worker("-c", "1")
    calls = "double.s(2), soft.s(True).set(soft_time_limit=2)"
    assert ask(program, f"return [await run(each) for each in ({calls})]") == [4, "caught"]


def test_a_lifespan_that_is_no_context_manager_stops_the_worker(program):
    program.add_to_tasks("app.conf.taskmq_lifespan = lambda app: None")
    worker = program.worker("-P", "asyncio")
    assert worker.exit_code() == os.EX_CONFIG
    assert "must return an async context manager" in worker.output


@pytest.mark.cell("asyncio", "publish hooks")
def test_a_patched_tracer_and_publish_hooks_see_the_whole_run(program):
    program.add_to_tasks(
        TASKS
        + """
from celery.app import trace
build = trace.build_tracer

def patched(name, task, *args, **kwargs):
    run = task.run
    def watched(*args, **kwargs):
        try:
            return run(*args, **kwargs)
        except Exception as error:
            note("patched", type(error).__name__)
            raise
    task.run = watched
    tracer = build(name, task, *args, **kwargs)
    return lambda *args: tracer(*args)

trace.build_tracer = patched
signals.before_task_publish.connect(lambda **_: note("published", on_loop()), weak=False)
"""
    )
    program.ready_worker("-P", "asyncio")
    assert ask(
        program,
        """
        error = await error_of(await flaky.adelay())
        return error, await run(notes.s("patched", 3)), await run(notes.s("published", 2))
        """,
    ) == ["KeyError", ["Retry", "Retry", "KeyError"], [False, False]]


def test_django_orm_in_tasks_hooks_and_result_backend(program):
    program.write(
        """
        SECRET_KEY = "x"
        INSTALLED_APPS = ["django_celery_results"]
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
        """,
        "settings.py",
    )
    program.add_to_tasks(
        """
        import asyncio, django
        from asgiref.sync import sync_to_async
        from django.db import connections
        django.setup()
        from django_celery_results.models import TaskResult

        async def report_closing(connection):
            while connection.connection is not None:
                await asyncio.sleep(0.01)
            logger.warning("the connection is closed")

        @app.task(bind=True)
        async def query(self):
            self.update_state(state="HALF")
            while not await TaskResult.objects.filter(status="HALF").aexists():
                await asyncio.sleep(0.01)
            connection = await sync_to_async(lambda: connections["default"])()
            self.watching = asyncio.create_task(report_closing(connection))
            return connection.connection is not None
        """
    )
    program.environment |= {"DJANGO_SETTINGS_MODULE": "settings"}
    program.environment |= {"CELERY_RESULT_BACKEND": "django-db"}
    program.ask(
        "import proj\nfrom django.core.management import call_command\n"
        "call_command('migrate')\nprint(0)"
    )
    worker = program.ready_worker("-P", "asyncio")
    assert ask(program, "return await (await query.adelay()).aget(60)") is True
    worker.wait_for("the connection is closed")
