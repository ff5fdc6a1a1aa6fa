"""Remote control, broker checks and ``apply`` work after the last step, or are marked."""

import sys

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import APP, convert

HEAD = "from jobs import send\nfrom main import app\n\n"


def project(code, broker="redis://127.0.0.1:1"):
    return {
        "main.py": APP.replace("redis://db", broker),
        "jobs.py": "from main import app\n\n\n@app.task\ndef send(to):\n    return to\n",
        "web.py": f"{HEAD}{code}\n",
    }


def output(code, folder, **options):
    """What the converted program prints. A second run must not change it."""
    run = convert(project(code, **options))
    assert run.result.plan.finished, run.result.plan.blockers
    assert convert(run.files).files == run.files
    for name, text in run.files.items():
        (folder / name).write_text(text)
    command = [sys.executable, "web.py"]
    done = run_command(command, cwd=folder, preload="taskmq")
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


def test_revoke_purge_and_lengths_act_on_native_jobs(tmp_path):
    code = """ids = [send.delay(n).id for n in range(6)]
app.control.revoke(ids[0], terminate=True, signal="SIGKILL")
app.control.revoke(ids[1:3])
print(app.engine.queue_length("celery"), app.engine.purge("celery"))
send.delay(1)
print(app.control.purge(), app.control.ping(timeout=1), app.control.inspect().active())"""
    assert output(code, tmp_path, broker="memory://") == ["3", "3", "1", "[]", "None"]


def test_apply_needs_no_broker(tmp_path):
    code = 'print(send.apply(kwargs={"to": 1}, throw=True).result, send.s(2).apply().get())'
    assert output(code, tmp_path) == ["1", "2"]


def test_a_returned_handle_and_a_deferred_call_are_converted(tmp_path):
    code = """from functools import partial


def on_commit(callback):
    callback()


def start():
    on_commit(partial(send.apply_async, args=[1], countdown=10))
    return send.delay(2)


print(start().state, start().ready(), app.control.purge())"""
    assert output(code, tmp_path, broker="memory://") == ["PENDING", "False", "4"]


@pytest.mark.parametrize(
    "code",
    [
        'app.control.revoke("id", terminate=True, signal="SIGINT")',
        'app.control.broadcast("reload")',
        "app.control.inspect().conf()",
        "app.connection().ensure_connection(max_retries=1)",
        'r = redis.from_url(settings.BROKER_URL)\nr.lrange("mail", 0, -1)',
        'pipeline.lrem("celery", 1, message)',
        'use(app.connection().channel().client.lrange("mail", 0, -1))',
    ],
)
def test_a_use_without_a_counterpart_is_marked_and_keeps_the_app(code):
    run = convert(project(code))
    assert not run.result.plan.finished
    assert run.files["web.py"].count("TODO(taskmq-migrate TMQ12") == 1


def test_a_list_in_another_redis_is_left_alone():
    run = convert(project('r = redis.from_url(CACHE_URL)\nr.llen("feed")'))
    assert run.result.plan.finished
    assert 'r.llen("feed")' in run.files["web.py"]


def test_patches_of_control_stay():
    files = project('app.control.revoke("id")')
    files["test_web.py"] = """from unittest.mock import patch


@patch("celery.app.control.Inspect.ping")
@patch("web.app.control.revoke")
@patch("web.app")
def test_it(app, *_):
    app.control.revoke.assert_called_once_with("id")
"""
    text = convert(files).files["test_web.py"]
    assert text == files["test_web.py"].replace("celery.app.control.", "taskmq.compat.Celery")


LONG = (
    """send.apply_async(
    kwargs={
        "to": str(
            "a long address that is much too wide to share a line with the other ones"
        ),
        "copy": """
    + '"""a\n        b"""'
    + """,
    },
)"""
)


def test_a_long_call_stays_wrapped_and_keeps_its_strings():
    text = convert(project(LONG)).files["web.py"]
    pad = " " * 4
    assert f'(\n{pad}to=str(\n{pad}    "a long' in text
    assert f'\n{pad}),\n{pad}copy="""a\n        b""",\n' in text
