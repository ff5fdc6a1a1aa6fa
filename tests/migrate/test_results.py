"""Uses of a job's handle keep their values after conversion, or are marked."""

import pytest
from tests.migrate.converted import RULES, convert, outcome
from tests.migrate.tools import migrate

from taskmq import App, Config

VIEW = """from celery.result import AsyncResult


def view(job_id):
    r = AsyncResult(job_id)
    return [r.state, r.ready(), repr(r.result)]


out = [view(each) for each in (e.delay(1).id, bad.delay().task_id, "unknown")]
"""
APP = "from celery import Celery\n{}\napp = Celery()\n\n\n@app.task\ndef pack(): ...\n"


def test_the_polling_view():
    assert outcome(VIEW) == [
        ["SUCCESS", True, "[1]"],
        ["FAILURE", True, "KeyError('k')"],
        ["PENDING", False, "None"],
    ]


@pytest.mark.parametrize(
    "code",
    [
        "r = e.delay(1)\nout = str(r) == f'{r}' == r.id and r.wait(timeout=5) == r.info == [1]",
        "out = isinstance(bad.delay().get(propagate=False), KeyError)",
        "try:\n    bad.delay().get()\nexcept KeyError:\n    out = True",
        "def f():\n    return bad.delay().get()\ntry:\n    f()\nexcept KeyError:\n    out = True",
        "import pytest\nwith pytest.raises(KeyError):\n    bad.delay()\nout = True",
        "rs = []\nrs.append(e.delay())\nout = [r.status for r in rs] == ['SUCCESS']",
        "from celery import states\nout = e.delay().state.lower() == states.SUCCESS.lower()",
        "def f():\n    r = e.delay()\n    r = r.get()\n    return r\nout = f() == []",
        "def f():\n    return e.delay(1)\nout = f().ready() and f().result == [1]",
        "from celery import group\ndef f():\n    return group(e.s(1), e.s(2)).delay()\n"
        "out = f().ready() and [r.result for r in f().results] == f().get()",
        "def f(task):\n    return task.delay().state\nout = f(e) == 'SUCCESS'",
        "def on_commit(f): ...\non_commit(lambda: e.delay())\nout = True",
        "g = (bad.s() | e.s()).delay()\nout = type(g.result) is KeyError and g.failed()",
    ],
)
def test_uses_that_keep_their_value(code):
    assert outcome(code) is True


@pytest.mark.parametrize(
    "line",
    [
        "keep(e.delay())",
        "keep(x.delay())",
        "return [e.delay() for _ in x]",
        "keep(e.s(1).delay())",
        "x.job = e.delay()",
        "x(e.delay())",
        "x.append(app.AsyncResult(x))",
        "return {'job': e.delay()}",
        "return lambda: e.delay()",
        "print(f'{e.delay()!r}')",
        "e.delay().parent",
        "e.delay().revoke(signal='KILL')",
        "e.delay().get(on_message=x)",
        "r = None\n    if x:\n        r = e.delay()\n    keep(r)",
    ],
)
def test_other_uses_are_marked(line):
    assert "TODO(taskmq-migrate TMQ142)" in convert(f"def f(x):\n    {line}")


@pytest.mark.parametrize(
    ("imports", "app_imports", "expected"),
    [
        ("from queue_app import pack\n", "", "    return pack.app.result(job).id\n"),
        ("import queue_app\n", "", "    return queue_app.app.result(job).id\n"),
        ("import other\n", "import web", "    from queue_app import app\n    return app.result("),
    ],
)
def test_the_app_is_named_as_the_file_can_import_it(imports, app_imports, expected):
    web = f"from celery.result import AsyncResult\n{imports}\n\ndef look(job):\n"
    files = {
        "service/queue_app.py": APP.format(app_imports),
        "service/other.py": "import queue_app  # for Celery\n",
        "service/web.py": f"{web}    return AsyncResult(job).id\n",
    }
    assert expected in migrate(files, to="native", only=RULES).files["service/web.py"]


def test_started_is_reported_if_the_project_tracks_it():
    text = convert("CELERY_TASK_TRACK_STARTED = True\nprint(e.delay().state)")
    assert "compat.celery_result(e.delay(), track_started=True).state" in text


@pytest.mark.parametrize("eager", [True, False])
def test_a_check_for_an_eager_result_keeps_its_answer(eager):
    text = (
        "from celery.result import EagerResult\n\n\n"
        "def check(task):\n    job = task.delay()\n    return isinstance(job, EagerResult)\n"
    )
    converted = migrate({"checks.py": text}, to="native").text
    assert "TODO" not in converted
    names = {}
    exec(converted, names)  # noqa: S102  # the text above
    with App(Config(eager=eager)) as app:
        assert names["check"](app.task(name="one")(lambda: 1)) is eager
