"""The stored history of Celery tasks matches what ran."""

import json
import subprocess
import sys

import pytest

TASKS = """
import os, time
from celery import Celery
from celery.exceptions import Ignore, Reject

app = Celery("proj")
app.conf.update({settings!r})

def task(**options):
    return lambda function: app.task(name=function.__name__, bind=True, **options)(function)

@task()
def succeeds(self, *values): pass

@task(throws=(KeyError,))
def fails(self): raise KeyError

@task()
def retries(self):
    if self.request.retries < 2:
        raise self.retry(exc=OSError(), countdown=0)

@task(autoretry_for=(TimeoutError,), max_retries=1, default_retry_delay=0)
def gives_up(self): raise TimeoutError

@task()
def ignores(self): raise Ignore

@task(acks_late=True)
def rejects(self): raise Reject(requeue=False)

@task()
def expires(self): pass

@task(time_limit=0.2)
def hangs(self): time.sleep(60)

@task()
def crashes_once(self):
    if not os.path.exists("crashed"):
        open("crashed", "w").close()
        os._exit(1)
"""
CLIENT = """
from celery import chord
from proj import *
ignores.delay(), rejects.delay()
results = [app.send_task(name) for name in {names!r}]
results.append(expires.apply_async(expires=-1))
results.append(chord([fails.s(), succeeds.s()], succeeds.s().on_error(succeeds.si())).delay())
for result in results:
    result.get(timeout=30, propagate=False)
print(succeeds.delay().get(timeout=30) or 0)
"""
EXPECTED = {
    "succeeds": {"succeeded": 3},
    "fails": {"failed": 1, "KeyError": 1},
    "retries": {"succeeded": 1, "retried": 2, "OSError": 2},
    "gives_up": {"failed": 1, "retried": 1, "TimeoutError": 2},
    "ignores": {"succeeded": 1},
    "rejects": {"failed": 1, "Reject": 1},
    "expires": {"cancelled": 1},
}
IN_CHILDREN = {
    "hangs": {"failed": 1, "HardTimeLimit": 1},
    "crashes_once": {"succeeded": 1, "lost": 1, "WorkerLost": 1},
}
OUTCOMES = ("succeeded", "failed", "retried", "lost", "cancelled")


def history(program):
    command = [sys.executable, "-m", "taskmq", "stats", "-A", "proj", "--json"]
    report = json.loads(
        subprocess.check_output(command, cwd=program.folder, env=program.environment)
    )
    found = {
        each["task"]: {key: each[key] for key in OUTCOMES if each[key]} for each in report["tasks"]
    }
    for group in report["errors"]:
        found[group["task"]][group["error"].rpartition(".")[2]] = group["count"]
    return found


@pytest.mark.parametrize(
    ("pool", "settings"),
    [
        ("prefork", {"taskmq_wire": "celery"}),
        ("threads", {"broker_transport_options": {"global_keyprefix": "shop:"}}),
    ],
)
def test_outcomes_and_error_types_are_counted(program, redis_url, pool, settings):
    program.environment |= {"CELERY_BROKER_URL": redis_url, "CELERY_RESULT_BACKEND": redis_url}
    program.write(TASKS.format(settings=settings))
    more = IN_CHILDREN if pool == "prefork" else {}
    worker = program.ready_worker("--pool", pool, "-c", "1")
    program.ask(CLIENT.format(names=["retries", "gives_up", *more]))
    assert worker.stop() == 0
    assert history(program) == EXPECTED | more


def test_it_can_be_switched_off(program):
    program.write(TASKS.format(settings={"taskmq_history": False}))
    worker = program.ready_worker("--pool", "solo")
    program.ask("from proj import succeeds; print(succeeds.delay().get(timeout=30) or 0)")
    assert worker.stop() == 0
    assert history(program) == {}
