"""What a program prepares for a fork happens in each prefork child, before its first task."""

import pytest

pytestmark = pytest.mark.integration

HOOKS = """
import os
from multiprocessing.util import register_after_fork

class Resource:
    resets = []

resource = Resource()
register_after_fork(resource, lambda each: each.resets.append(os.getpid()))
"""
CELERY_APP = """
from celery import signals

order = []
app.on_after_fork.connect(lambda sender, **_: order.append(sender is app), weak=False)
signals.worker_process_init.connect(lambda **_: order.append(len(resource.resets)), weak=False)

@app.task
def probe():
    return [resource.resets == [os.getpid()], order]
"""
NATIVE_APP = """
from taskmq import App, Config

app = App(Config(transport="sqlite:///jobs.db"))

@app.task
def probe():
    return resource.resets == [os.getpid()]
"""
DATABASE_BACKEND = """
from sqlalchemy import event
from sqlalchemy.pool import Pool

app.conf.database_engine_options = {"pool_size": 3}
connections = []
event.listen(Pool, "connect", lambda *_: connections.append(1))

@app.task
def probe():
    return [len(connections), app.backend.ResultSession().get_bind().pool.size()]
"""
CLIENT = """
import json, proj
print(json.dumps([proj.probe.delay().get(timeout=30) for _ in range(3)]))
"""


def test_hooks_run_in_each_prefork_child(program):
    program.add_to_tasks(HOOKS + CELERY_APP)
    program.ready_worker("-c", "1", "--max-tasks-per-child", "1")
    assert program.ask(CLIENT) == [[True, [True, 1]]] * 3


def test_hooks_run_in_the_native_process_pool(program):
    program.write(HOOKS + NATIVE_APP)
    program.taskmq("worker", "-A", "proj:app", "--pool", "processes", "-c", "1")
    assert program.ask(CLIENT) == [True] * 3


def test_a_child_keeps_its_connection_to_the_database_backend(program):
    program.environment["CELERY_RESULT_BACKEND"] = "db+sqlite:///results.db"
    program.add_to_tasks(DATABASE_BACKEND)
    program.ready_worker("-c", "1")
    _, second, third = program.ask(CLIENT)
    assert second == third
    assert third[1] == 3
