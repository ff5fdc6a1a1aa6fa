"""On Redis, work reaches queues that only Celery's workers serve, without any setting."""

import json
import textwrap

import pytest
from tests.launcher import Launcher
from tests.real_celery import CONTROL, celery_folder

PROJECT = """
import json, os
import celery
from celery import Celery, chain, chord, group

app = Celery("proj", broker=os.environ["BROKER"], backend=os.environ["BROKER"])
app.conf.task_routes = {"legacy": {"queue": "old"}, **json.loads(os.environ.get("ROUTES", "{}"))}
KIND = "taskmq" if hasattr(Celery, "engine") else "celery"

def visit(seen):
    return [*seen, KIND]

step, legacy, moved = (app.task(name=name)(visit) for name in ("step", "legacy", "moved"))

@app.task(name="hop", bind=True)
def hop(self, seen):
    if not self.request.retries:
        raise self.retry(queue="old", countdown=0)
    return visit(seen)

@app.task(name="become", bind=True)
def become(self, seen):
    return self.replace(step.s(seen) | legacy.s())

@app.task(name="extend", bind=True)
def extend(self, seen):
    self.request.chain.append(legacy.s())
    return visit(seen)

@app.task(name="invite", bind=True)
def invite(self, seen):
    self.add_to_chord(legacy.s(seen))
    return visit(seen)

def show(**canvases):
    results = {name: canvas.delay() for name, canvas in canvases.items()}
    print(json.dumps({name: result.get(timeout=60) for name, result in results.items()}))
"""
T, C = "taskmq", "celery"


class Fleet(Launcher):
    def worker(self, queue, *, real=False, **env):
        if real:
            env["PYTHONPATH"] = str(celery_folder(CONTROL))
        name = f"w{len(self.processes)}@host"
        options = ["-P", "solo", "-Q", queue, "-n", name, "--without-mingle", "-l", "info"]
        worker = self.python("-m", "celery", "-A", "proj", "worker", *options, env=env)
        worker.wait_for(" ready.")
        return worker

    def run(self, code):
        return self.ask("from proj import *\n" + textwrap.dedent(code), timeout=100)


@pytest.fixture
def fleet(tmp_path, redis_url):
    made = Fleet(tmp_path, "celery", BROKER=redis_url)
    made.write(PROJECT)
    yield made
    made.close()


def test_steps_reach_a_queue_with_only_celery_workers(fleet):
    fleet.worker("old", real=True)
    fleet.worker("celery", ROUTES=json.dumps({"moved": {"queue": "old"}}))
    found = fleet.run("""
        show(
            routed=step.s([]) | legacy.s() | step.s(),
            named=step.s([]) | step.s().set(queue="old"),
            body=chord([step.s([]), step.s([])], legacy.s()),
            retry=step.s([]) | hop.s() | step.s(),
            retry_in_chord=chord([hop.s([]), step.s([])], step.s()),
            replaced=step.s([]) | become.s() | step.s(),
            replaced_alone=become.s([]),
            replaced_in_chord=chord([become.s([]), step.s([])], step.s()),
            added=chord([invite.s([])], step.s()),
            rerouted=step.s([]) | moved.s() | step.s(),
            rerouted_body=chord([step.s([]), step.s([])], moved.s()),
        )
    """)
    assert found == {
        "routed": [T, C, T],
        "named": [T, C],
        "body": [[T], [T], C],
        "retry": [T, C, T],
        "retry_in_chord": [[C], [T], T],
        "replaced": [T, T, C, T],
        "replaced_alone": [T, C],
        "replaced_in_chord": [[T, C], [T], T],
        "added": [[T], [C], T],
        "rerouted": [T, C, T],
        "rerouted_body": [[T], [T], C],
    }
    appended = """
        last = (step.s([]) | extend.s()).delay()
        last.get(timeout=60)
        print(json.dumps(last.children[0].get(timeout=60)))
    """
    assert fleet.run(appended) == [T, T, C]
    stepwise = "app.conf.taskmq_stepwise = True; show(it=step.s([]) | legacy.s() | hop.s())"
    assert fleet.run(stepwise) == {"it": [T, C, C]}


def test_the_form_follows_the_workers_that_consume_the_queue(fleet):
    def form():
        return fleet.run("""
            from celery.canvas.route import route_of_canvas
            print(json.dumps(route_of_canvas(app, step.s([]) | step.s(), {}).form.name))
        """)

    assert form() == "MESSAGE"
    worker = fleet.worker("celery")
    assert form() == "JOB"
    fleet.run("print(json.dumps(app.control.cancel_consumer('celery', reply=True, limit=1)))")
    assert form() == "MESSAGE"
    fleet.run("print(json.dumps(app.control.add_consumer('celery', reply=True, limit=1)))")
    assert form() == "JOB"
    worker.kill()
    assert form() == "MESSAGE"


@pytest.mark.extended
def test_workflows_finish_in_a_queue_that_both_kinds_of_worker_consume(fleet):
    real = fleet.worker("celery", real=True)
    fleet.worker("celery")
    found = fleet.run("show(**{str(n): step.s([]) | step.s() | step.s() for n in range(30)})")
    assert list(found.values()) == [[T, T, T]] * 30
    assert real.poll() is None
