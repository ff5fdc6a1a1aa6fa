"""Each thread and helper process of a worker is restarted, or the worker exits with an error."""

import json
import re
import signal
from fnmatch import fnmatchcase
from pathlib import Path

import psutil
import pytest
from tests.services.ports import free_port
from tests.waiting import wait_for

from taskmq import App, Config, JobState
from taskmq.records import JobFilter

MANUAL = Path(__file__).parents[3] / "docs/explanation/worker.md"
SABOTAGE = """
import json, os, signal, threading, time
from wsgiref.simple_server import WSGIServer
from taskmq.base.threads.supervision import SupervisedThread

def list_threads(*_):
    others = [each for each in threading.enumerate() if each is not threading.main_thread()]
    with open("threads", "a") as file:
        print(json.dumps({t.name: isinstance(t, SupervisedThread) for t in others}), file=file)

def work_and_die(target, *args):
    threading.Thread(target=target, args=args, daemon=True).start()
    while not os.path.exists("die"):
        time.sleep(0.01)
    raise SystemExit("sabotage")

def init(self, target, name, args=(), **options):
    if name == os.environ.get("VICTIM"):
        target, args = work_and_die, (target, *args)
    original(self, target, name, args, **options)

original, SupervisedThread.__init__ = SupervisedThread.__init__, init
WSGIServer.service_actions = lambda server: os.path.exists("die") and 1 / 0
signal.signal(signal.SIGWINCH, list_threads)

def pid(waits=False, fails=False):
    if fails:
        SupervisedThread(lambda: 1 / 0, "taskmq-test").start()
    if waits:
        with open("notes", "w") as file:
            print("started", file=file)
    while waits:
        time.sleep(0.01)
    return os.getpid()
"""
APPS = {
    "celery": "from celery import Celery; app = Celery('proj')\n"
    "from kombu.common import Broadcast, Queue\n"
    "if os.environ.get('VICTIM') == 'taskmq-fanout':\n"
    "    app.conf.task_queues = [Queue('celery'), Broadcast('all')]",
    "taskmq": "from taskmq import App, Config\n"
    "app = App(Config.from_env(transport=os.environ['CELERY_BROKER_URL'], job_logs=True))",
}
THREADS = {
    ("taskmq", "sqlite", "threads"): [
        "taskmq-slot-1",
        "taskmq-ticker",
        "taskmq-wakeups",
        "taskmq-scheduler",
        "taskmq-job-logs",
        "taskmq-health",
        "taskmq-worker_process",
    ],
    ("taskmq", "redis", "solo"): ["taskmq-watchdog", "taskmq-redis"],
    ("taskmq", "postgres", "asyncio"): ["taskmq-asyncio", "taskmq-listen"],
    ("celery", "redis", "prefork"): ["taskmq-lists", "taskmq-supervisor", "celery-events"],
    ("celery", "sqlite", "solo"): ["celery-hub", "celery-pidbox"],
    ("celery", "rabbitmq", "threads"): ["taskmq-consumer", "taskmq-revoked"],
}
"""Workers, each with some threads that the others lack."""


def start(program, request, api, store, pool, *options, **environment):
    program.write(f"{SABOTAGE}\n{APPS[api]}\npid = app.task(name='pid')(pid)")
    if store != "sqlite":
        program.environment["CELERY_BROKER_URL"] = request.getfixturevalue(f"{store}_url")
    options = ("-P", pool, "-c", "1", "--health-socket", "health", *options)
    if api == "celery":
        return program.ready_worker("-E", *options, **environment)
    worker = program.python("-m", "taskmq", "worker", "-A", "proj:app", *options, env=environment)
    worker.wait_for(" ready: ")
    return worker


def run_task(program):
    return program.ask("import proj; print(proj.pid.delay().get(timeout=60))")


def documented_threads():
    section = MANUAL.read_text().partition("## Threads and helper processes")[2].split("\n## ")[0]
    return re.findall(r"`([\w*-]+)`", section)


@pytest.mark.parametrize("kind", THREADS, ids="-".join)
def test_every_thread_of_a_worker_is_supervised_and_documented(program, request, kind):
    worker = start(program, request, *kind)
    run_task(program)
    worker.send(signal.SIGWINCH)
    threads = json.loads(program.lines("threads", 1)[0])
    assert threads.keys() >= set(THREADS[kind])
    assert [name for name, is_supervised in threads.items() if not is_supervised] == []
    patterns = documented_threads()
    assert [name for name in threads if not any(fnmatchcase(name, p) for p in patterns)] == []


IN_CI = ("taskmq-scheduler", "taskmq-lists", "celery-events", "celery-hub")
VICTIMS = [
    pytest.param(kind, name, id=name, marks=() if name in IN_CI else pytest.mark.extended)
    for kind, names in THREADS.items()
    for name in names
] + [
    pytest.param(("taskmq", "sqlite", "threads"), "taskmq-outbox", id="taskmq-outbox"),
    pytest.param(("celery", "redis", "threads"), "taskmq-fanout", id="taskmq-fanout"),
]


@pytest.mark.parametrize(("kind", "name"), VICTIMS)
def test_a_dead_thread_ends_its_worker_with_an_error(program, request, kind, name):
    outbox = {"TASKMQ_OUTBOX": "sqlite:///shop.db"} if name == "taskmq-outbox" else {}
    worker = start(program, request, *kind, VICTIM=name, **outbox)
    run_task(program)
    program.touch("die")
    assert worker.exit_code() == 1
    assert f"without its thread {name}, which failed: SystemExit('sabotage')" in worker.output


@pytest.mark.parametrize("api", APPS)
def test_a_worker_that_cannot_renew_leases_returns_its_jobs_and_exits(program, request, api):
    worker = start(program, request, api, "sqlite", "threads", VICTIM="taskmq-ticker")
    program.run_python("-c", "import proj; proj.pid.delay(waits=True)", check=True)
    program.lines("notes", 1)
    program.touch("die")
    assert worker.exit_code() == 1
    with App(Config(transport=program.url)) as app:
        assert [job.state for job in app.transport.find(JobFilter())] == [JobState.QUEUED]


def test_a_child_with_a_dead_thread_is_replaced(program, request):
    worker = start(program, request, "taskmq", "sqlite", "processes")
    first = program.ask("import proj; print(proj.pid.delay(fails=True).get(timeout=60))")
    worker.wait_for(f"replacing child {first}: one of its threads has failed")
    assert run_task(program) != first


def test_a_dead_metrics_server_ends_its_worker(program, request):
    address = f"127.0.0.1:{free_port()}"
    worker = start(program, request, "taskmq", "sqlite", "threads", "--metrics", address)
    program.touch("die")
    assert worker.exit_code() == 1
    assert "without its metrics server" in worker.output


def test_a_dead_lease_helper_is_replaced(program, request):
    worker = start(program, request, "taskmq", "sqlite", "threads", "--lease", "4")
    (first,) = psutil.Process(worker.pid).children()
    first.kill()
    worker.wait_for(rf"lease helper \(process {first.pid}\) has died")
    (second,) = wait_for(psutil.Process(worker.pid).children)
    assert second.pid != first.pid
    assert worker.stop() == 0
    assert not psutil.pid_exists(second.pid)


REPLACEMENTS = {
    "count": (("--max-tasks-per-child", "1"), ("--max-jobs-per-child", "1"), "it has run 1 job"),
    "memory": (("--max-memory-per-child", "1"), ("--max-memory-per-child", "1M"), "of memory"),
}


@pytest.mark.pairs("api", "cause")
@pytest.mark.parametrize("cause", REPLACEMENTS)
@pytest.mark.parametrize("api", APPS)
def test_a_replaced_child_is_logged_with_its_reason(program, request, api, cause):
    celery_options, native_options, reason = REPLACEMENTS[cause]
    options = ("prefork", *celery_options) if api == "celery" else ("processes", *native_options)
    worker = start(program, request, api, "sqlite", *options)
    worker.wait_for(f"INFO.*replacing child {run_task(program)}: .*{reason}")
