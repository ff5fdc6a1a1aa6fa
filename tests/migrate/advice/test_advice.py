"""A marker's advice can be followed at once: the project runs while something else still blocks
the last step, the marker is resolved, and the project runs after the last step too."""

import json
import os
import re
import shlex
import sys
from contextlib import contextmanager
from dataclasses import replace

import pytest
from tests.launcher import Process, run_command
from tests.migrate.advice.sample import all_samples

from taskmq_migrate.answers import Answers
from taskmq_migrate.model import Target
from taskmq_migrate.output.writing import write
from taskmq_migrate.project import Run, run
from taskmq_migrate.registry import select

pytestmark = pytest.mark.system

BLOCKER = "from celery import bootsteps\n\n\nclass Step(bootsteps.ConsumerStep): ...\n"
MARKER = re.compile(r"(?m)^ *# TODO\(taskmq-migrate .*\n")
OBSERVE = "import json, main, jobs; print(json.dumps(jobs.observe()))"
# A file may change twice within the resolution of the bytecode cache's timestamps.
VARIABLES = {"PYTHONPATH": ".", "PYTHONDONTWRITEBYTECODE": "1"}


def apply(root, store=""):
    asked = Run(root, (root,), select(Target.NATIVE))
    result = run(replace(asked, answers=Answers(store)))
    assert not result.failed
    assert write(root, result.changes) == []
    return result


def texts(root):
    return {each: each.read_text() for each in sorted(root.rglob("*")) if each.is_file()}


@contextmanager
def worker_of(sample, root):
    if not sample.worker:
        yield
        return
    line = (root / "Procfile").read_text().rpartition("worker:")[2].splitlines()[0]
    command = [sys.executable, "-m", *shlex.split(line)]
    with Process(command, cwd=root, env=os.environ | VARIABLES) as worker:
        worker.wait_for("ready")
        yield
        assert worker.stop() == 0


def observe(sample, root):
    with worker_of(sample, root):
        command = [sys.executable, "-c", OBSERVE]
        done = run_command(
            command, cwd=root, env=os.environ | VARIABLES, check=True, preload="celery"
        )
    return json.loads(done.stdout.splitlines()[-1])


def cases():
    """CI converts and edits every sample, and runs every sixth. Running takes most of the time."""
    for number, sample in enumerate(all_samples()):
        marks = pytest.mark.extended if number % 6 else ()
        yield pytest.param(sample, True, id=sample.name, marks=marks)
        if marks:
            yield pytest.param(sample, False, id=f"{sample.name}-not-run")


@pytest.mark.parametrize(("sample", "is_run"), list(cases()))
def test_advice_can_be_followed_at_once(sample, is_run, tmp_path, redis_url, request):
    blocker = {} if sample.after_last_step else {"blocker.py": BLOCKER}
    for name, text in (sample.files() | blocker).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        if "amqp://SERVER" in text:
            text = text.replace("amqp://SERVER", request.getfixturevalue("rabbitmq_url"))
        (tmp_path / name).write_text(text.replace("redis://SERVER", redis_url))
    first = apply(tmp_path)
    said = "\n".join(each.message for each in (*first.findings, *first.plan.blockers))
    said += "".join(f"\n{each.message}" for each in first.plan.todo)
    said += "".join(f"\n{each.reason}" for each in first.plan.tasks)
    assert first.plan.finished == sample.after_last_step, said
    assert [each for each in sample.says if each not in said] == [], said

    for path, text in texts(tmp_path).items():  # An edit may span a marker's line.
        path.write_text(MARKER.sub("", text))
    for edit in sample.edits.items():
        old, new = (each.replace("redis://SERVER", redis_url) for each in edit)
        files = texts(tmp_path)
        assert any(old in each for each in files.values()), "\n".join([old, *files.values()])
        for path, text in files.items():
            path.write_text(text.replace(old, new))
    if any("run apply again" in each for each in sample.says):
        apply(tmp_path)
    if is_run and not sample.needs_library:
        assert observe(sample, tmp_path) == sample.observed
    if sample.after_last_step:
        return

    (tmp_path / "blocker.py").unlink()
    plan = apply(tmp_path, sample.store.replace("redis://SERVER", redis_url)).plan
    assert (plan.blockers, plan.todo, plan.finished) == ((), (), True), str(plan.blockers)
    if is_run:
        assert observe(sample, tmp_path) == sample.observed
