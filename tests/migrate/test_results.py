"""Code that reads results keeps its values after the last step, with only its import changed."""

import sys

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import PROJECT, convert

MAIN = """from celery import Celery

app = Celery("shop", broker="memory://", backend="cache+memory://")
app.conf.update(task_always_eager=True, task_store_eager_result=True)


@app.task
def echo(*args):
    return list(args)


@app.task
def bad(*args):
    raise KeyError("k")
"""
VIEWS = """import celery.result
from celery import group, states
from celery.result import AsyncResult, EagerResult


def view(job_id):
    job = AsyncResult(job_id)
    return [job.state, job.ready(), repr(job.result)]


from main import bad, echo


print(group([echo.s(1), echo.si(2)]).delay().get(), (echo.s(1) | echo.s(2)).delay().get())
print([view(each) for each in (echo.delay(1).id, bad.delay().task_id, "unknown")])
job = echo.delay(1)
print(str(job) == job.id, job.get(timeout=5), job.info, job.state == states.SUCCESS)
print(isinstance(job, celery.result.AsyncResult), isinstance(job, EagerResult))
print(repr(bad.delay().get(propagate=False)), [each.status for each in [job]])
pair = group(echo.s(1), echo.s(2)).delay()
print(pair.ready(), [each.result for each in pair.results], pair.get(), pair.results[0].get())
"""


@pytest.mark.system
def test_views_print_the_same_before_and_after(tmp_path):
    before = {"main.py": MAIN, "views.py": VIEWS}
    run = convert(before)
    assert (run.result.plan.finished, run.result.plan.todo) == (True, ())
    shown = []
    for name, files in [("before", before), ("after", {**run.files, "celery.py": "1 / 0"})]:
        (tmp_path / name).mkdir()
        for path, text in files.items():
            (tmp_path / name / path).write_text(text)
        done = run_command([sys.executable, "views.py"], cwd=tmp_path / name)
        assert done.returncode == 0, done.stderr
        shown.append(done.stdout)
    assert shown[0] == shown[1]
    assert "['FAILURE', True, \"KeyError('k')\"], ['PENDING', False, 'None']]" in shown[1]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("from celery.result import AsyncResult\n", "from taskmq.compat import AsyncResult\n"),
        (
            "from celery.result import AsyncResult  # noqa: F401\n",
            "from taskmq.compat import AsyncResult  # noqa: F401\n",
        ),
        (
            "def f():\n    from celery.result import AsyncResult as Job\n    return Job\n",
            "def f():\n    from taskmq.compat import AsyncResult as Job\n    return Job\n",
        ),
        (
            "from celery import current_task, shared_task\n\nprint(current_task)\n",
            "from taskmq.compat import current_task\n\nprint(current_task)\n",
        ),
    ],
)
def test_only_the_import_changes(before, after):
    use = "\nAsyncResult(1)\n" if before.endswith(("Result\n", "F401\n")) else ""
    assert convert({**PROJECT, "views.py": before + use}).files["views.py"] == after + use
