"""An option that is added to the declarations works everywhere, and takes no name from classes."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import taskmq
from taskmq import App, Config, ConfigError, Task
from taskmq.jobs import task_options
from taskmq.jobs.policy import TaskPolicy
from taskmq.tasks.task import POLICY

OPTION = """
    grace: float | None = option(None, positive, convert=to_seconds, stored=True, by_name=True)
"""
PRELUDE = """
import pytest
from taskmq import App, Config, ConfigError, Task
from taskmq.jobs.envelope import load
from taskmq.worker import Worker

app = App(Config(transport="memory://"))

def grace_of(job):
    return load(job.record.envelope).grace
"""


def insert_before(path, anchor, text):
    source = path.read_text()
    assert source.count(anchor) == 1
    path.write_text(source.replace(anchor, text + anchor))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Runs a program on a copy of the engine that has the option ``grace``."""
    folder, package = tmp_path_factory.mktemp("engine"), Path(taskmq.__file__).parent
    shutil.copytree(package, folder / "taskmq")
    declarations, envelope = (
        folder / Path(each.__file__).relative_to(package.parent)
        for each in (task_options, sys.modules[taskmq.Envelope.__module__])
    )
    insert_before(declarations, "\n\nclass SharedOptions(", OPTION)
    insert_before(envelope, "    pending_rules: ", "    grace: float | None = None\n")

    def run(program):
        command = [sys.executable, "-c", PRELUDE + program]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=50)
        assert done.returncode == 0, done.stderr

    return run


def test_a_new_option_is_converted_checked_and_stored(run):
    run("""
@app.task(name="send", grace="1m")
def send(): ...

class Slow(Task, grace="2m"):
    def run(self): ...

class Base(Task, grace=3): ...

assert grace_of(send.delay()) == 60
assert grace_of(send.options(grace="5s").delay()) == 5
assert grace_of(app.register(Slow).delay()) == 120
assert grace_of(app.task(name="based", base=Base)(lambda: None).delay()) == 3
assert b"grace" not in app.task(name="plain")(lambda: None).delay().record.envelope
with pytest.raises(ConfigError, match="grace must be > 0"):
    app.task(name="bad", grace=0)(lambda: None)
with pytest.raises(ConfigError, match="grace must be a duration"):
    send.options(grace="soon")
""")


def test_a_new_option_applies_to_calls_by_name(run):
    run("""
app.task(name="send", grace=7)(lambda: None)
Worker(app).run_until_idle()
caller = App(transport=app.transport)
assert grace_of(caller.call("send").submit()) == 7
""")


def test_a_class_keeps_its_own_member_with_the_name_of_a_new_option(run):
    run("""
class WithAttribute(Task):
    grace = 5
    def run(self): return self.grace

class WithMethod(Task):
    def grace(self): return 5
    def run(self): return self.grace()

class WithInstanceAttribute(Task):
    def __init__(self):
        super().__init__()
        self.grace = 5
    def run(self): return self.grace

class Base(Task):
    def grace(self): return 5

tasks = [app.register(each) for each in (WithAttribute, WithMethod, WithInstanceAttribute)]
tasks.append(app.task(name="based", base=Base, bind=True)(lambda self: self.grace()))
both = app.task(name="both", base=Base, bind=True, grace=9)(lambda self: self.grace())
jobs = [each.delay() for each in (*tasks, both)]
assert [grace_of(each) for each in jobs] == [None, None, None, None, 9]
Worker(app).run_until_idle()
assert [each.get(timeout=0) for each in jobs] == [5] * 5
""")


def test_a_new_option_makes_a_native_job_in_a_celery_app(run):
    run("""
from celery._bridge.native.options import needs_store

plain, graceful = (app.task(name=str(each), grace=each)(lambda: None) for each in (None, 1))
assert not needs_store(plain.call())
assert needs_store(graceful.call()) and needs_store(plain.call().options(grace=1))
""")


@pytest.mark.unit
def test_no_further_option_becomes_an_attribute_of_tasks():
    assert len(POLICY) == 30
    assert TaskPolicy(**{name: getattr(Task, name) for name in POLICY}) == TaskPolicy()


@pytest.mark.unit
def test_class_keywords_set_options_and_are_inherited():
    class Base(Task, queue="mail", timeout="1m", priority=1):
        def run(self): ...

    class Urgent(Base, priority=9):
        queue = "urgent"

    with App(Config(transport="memory://")) as app:
        policy = app.register(Urgent).policy
        assert (policy.queue, policy.timeout, policy.priority) == ("urgent", 60, 9)
        with pytest.raises(ConfigError, match="priority must be between"):
            app.register(type("Bad", (Base,), {}, priority=99))
    with pytest.raises(TypeError, match="takes no keyword arguments"):
        type("Misspelt", (Task,), {}, queu="mail")
