"""Settings, notes shared between processes, and the canvases that several programs run."""

import importlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path

from celery import chord, group

REDIS = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}/1"
URLS = {"broker": os.environ["TEST_BROKER"], "backend": REDIS}
TIMEOUT = 180  # a worker with an agent has taken over a minute to start on an overloaded machine


def run(program):
    observed = importlib.import_module(program).main()
    Path("observed.json").write_text(json.dumps(observed, indent=1, sort_keys=True) + "\n")
    os._exit(0)  # the test kills what is left


def start(*command):
    return subprocess.Popen([sys.executable, "-m", "celery", "-A", os.environ["PROGRAM"], *command])


def start_worker(*options):
    return start("worker", "-c1", "-n", "w@live", "--without-mingle", "--without-gossip", *options)


def stop(process):
    process.terminate()
    process.wait(TIMEOUT)


def note(*values):
    with Path("notes").open("a") as file:
        file.write(json.dumps(values, default=repr) + "\n")


def notes():
    Path("notes").touch()
    return [json.loads(line) for line in Path("notes").read_text().split("\n")[:-1]]


def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline, notes()
        time.sleep(0.05)
    return value


def canvas_runner(app, body=lambda name: None):
    """Define one task for each place in a canvas. Returns a function that runs them all."""

    def define(name):
        @app.task(name=name, bind=True)
        def step(self):
            body(name)
            if name == "retried" and not self.request.retries:
                raise self.retry(countdown=0)
            if name == "replaced":
                raise self.replace(step_named("replacement"))

    def step_named(name):
        return app.tasks[name].si()

    for name in (
        "first",
        "second",
        "part",
        "body",
        "member",
        "linking",
        "linked",
        "retried",
        "replaced",
        "replacement",
    ):
        define(name)

    def run_all():
        linked = step_named("linked")
        results = [
            linked.freeze(),
            step_named("linking").apply_async(link=linked),
            (step_named("first") | step_named("retried") | step_named("second")).delay(),
            chord([step_named("part"), step_named("part")], step_named("body")).delay(),
            group(step_named("member"), step_named("member")).delay(),
            step_named("retried").delay(),
            step_named("replaced").delay(),
        ]
        for result in results:
            result.get(TIMEOUT)

    return run_all


def paths_by_id(spans):
    """Each span's path from its root, from (id, parent id, name)."""
    known = {span: (parent, name) for span, parent, name in spans}

    def path(span):
        parent, name = known.get(span, (None, "(unknown)"))
        return f"{path(parent)} > {name}" if parent else name

    return {span: path(span) for span in known}


def span_paths():
    """The paths of the spans in the notes."""
    return sorted(paths_by_id(notes()).values())
