"""The hooks of a converted app, and other processes that they notify, see the job's outcome."""

import pytest

from taskmq import JobState, Retry
from taskmq.compat import ConvertedApp, celery_result, on_signal
from taskmq.errors import TransportUnavailable
from taskmq.execution.executor import Executor
from taskmq.jobs.documents import EARLY_OUTCOME_KIND
from taskmq.transport import Nack, Reservation
from taskmq.worker import Worker

PROGRAM = """
import time
from pathlib import Path
from taskmq import Retry, compat

def tell(name, job_id):
    seen = compat.celery_result(app.result(job_id))
    print(f"{name} saw {seen.state} {seen.result!r}", flush=True)

@compat.on_signal(None, "task_postrun")
def postrun(task_id, state, **_):
    tell("postrun", task_id)
    while state == "SUCCESS" and not Path("answered").exists():
        time.sleep(0.01)

app = compat.ConvertedApp(**SETTINGS)
hooks = {
    name: lambda task, ctx, _, name=name: tell(name, ctx.id)
    for name in ("on_success", "on_failure", "on_retry", "after_return")
}

@app.task(name="pick", retry=Retry(max_attempts=2, base=0.01), **hooks)
DEF pick(key):
    return {"a": 1}[key]
"""


def settings_for(url):
    return {"broker": url, "taskmq_store_results": True, "taskmq_drain_celery": False}


@pytest.mark.pairs("store", "pool")
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres", "rabbitmq"])
@pytest.mark.parametrize("pool", ["solo", "threads", "processes", "asyncio"])
def test_hooks_and_other_processes_read_the_outcome(launcher, url, pool):
    source = PROGRAM.replace("DEF", "async def" if pool == "asyncio" else "def")
    launcher.write(source.replace("SETTINGS", repr(settings_for(url))))
    worker = launcher.python("-m", "taskmq", "worker", "-A", "proj", "-P", pool, "-c", "1")
    with ConvertedApp(**settings_for(url)) as web:
        pick = web.task(name="pick", retry=Retry(max_attempts=2))(lambda key: None)
        pick.submit("b")
        for hook, state in (("on_retry", "RETRY"), ("on_failure", "FAILURE")):
            worker.wait_for(f"{hook} saw {state} KeyError")
            worker.wait_for(f"postrun saw {state} KeyError")
        handle = pick.submit("a")
        worker.wait_for("on_success saw SUCCESS 1")
        worker.wait_for("after_return saw SUCCESS 1")
        worker.wait_for("postrun saw SUCCESS 1")
        assert (handle.ready(), celery_result(web.result(handle.id)).get(60)) == (True, 1)
        (launcher.folder / "answered").touch()
        assert handle.forget()
        assert worker.stop() == 0
        assert web.transport.documents(EARLY_OUTCOME_KIND) == []


@pytest.fixture
def app(tmp_path):
    with ConvertedApp(**settings_for(f"sqlite:///{tmp_path}/jobs.db")) as app:
        yield app


def reserve(app):
    return app.transport.reserve(Reservation(queues={"celery": 1}, worker="w", lease=60, limit=1))[
        0
    ]


def test_a_worker_that_dies_in_a_hook_loses_nothing(app):
    seen, values = [], iter("ab")
    task = app.task(name="t", after_return=lambda *_: seen.append(handle.get(0)))
    handle = task(lambda: next(values)).submit()
    Executor(app._runtime).execute(first := reserve(app))
    app.transport.settle([Nack(first)])
    second = reserve(app)
    assert handle.state is JobState.RUNNING
    Executor(app._runtime).execute(second)
    assert seen == ["a", "b"]


def test_nothing_is_written_for_an_outcome_without_a_hook(app):
    on_signal(app, "task_failure")(print)
    app.task(name="t", on_retry=print)(lambda: 1).submit()
    Executor(app._runtime).execute(reserve(app))
    assert app.transport.documents(EARLY_OUTCOME_KIND) == []


def test_hooks_run_when_the_outcome_cannot_be_published(app, caplog):
    def fail(run, state):
        raise TransportUnavailable("down")

    seen = []
    app._runtime.front_end.outcome_publisher.recorders.append(fail)
    handle = app.task(name="t", on_success=lambda task, ctx, value: seen.append(value))(
        lambda: 1
    ).submit()
    app.transport.settle([Executor(app._runtime).execute(reserve(app)).settlement])
    assert (seen, handle.get(0)) == ([1], 1)
    assert "cannot read its outcome: down" in caplog.text


def test_a_native_task_of_a_celery_app_reads_its_result(launcher, redis_url):
    launcher.write(f"""
import celery, taskmq

app = celery.Celery(broker="{redis_url}", backend="{redis_url}")

def tell(task, ctx, _):
    print("saw " + app.AsyncResult(ctx.id).state, flush=True)

@taskmq.task(after_return=tell)
def invert(n):
    return 1 / n
""")
    worker = launcher.python("-m", "celery", "-A", "proj", "worker", "-c", "1")
    launcher.ask("import proj; proj.invert.delay(1); proj.invert.delay(0); print(1)")
    worker.wait_for("saw SUCCESS")
    worker.wait_for("saw FAILURE")


def test_a_hook_finds_the_task_result_row_and_can_change_it(launcher):
    code = """
import django, json
from django.conf import settings
from django.core.management import call_command
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
    INSTALLED_APPS=["taskmq.integrations.django.results"],
)
django.setup()
call_command("migrate", verbosity=0)
from taskmq.integrations.django import ConvertedDjangoApp
from taskmq.integrations.django.results.models import TaskResult
from taskmq.worker import Worker

app = ConvertedDjangoApp(
    broker="sqlite:///jobs.db", backend="django-db", worker_pool="solo", taskmq_drain_celery=False
)
mark = lambda *_: TaskResult.objects.filter(status="SUCCESS").update(status="SEEN")
app.task(name="t", on_success=mark)(lambda: 1).submit()
Worker(app).run_until_idle()
print(json.dumps(TaskResult.objects.get().status))
"""
    assert launcher.ask(code) == "SEEN"


def test_a_hook_sees_when_its_job_has_finished():
    app, seen = ConvertedApp(broker="memory://", backend="memory://", worker_pool="solo"), []

    def after_return(task, ctx, state):
        seen.append(app.result(ctx.id).record.finished_at)

    handle = app.task(name="t", after_return=after_return)(lambda: 1).submit()
    Worker(app).run_until_idle()
    assert handle.record.started_at <= seen[0] <= handle.record.finished_at
