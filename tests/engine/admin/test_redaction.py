"""What the hook removes from a job's arguments shows on no page and in no command's output."""

import json
import threading

import pytest
from starlette.testclient import TestClient
from tests.waiting import PATIENCE

from taskmq import App, Config, Retry, current_task
from taskmq.cli.main import main
from taskmq.web import create_app
from taskmq.worker import Worker
from taskmq.workflow import Workflow

SECRET = "hunter2'\\"  # noqa: S105
HOOK = f"{__name__}:redact"


def redact(task, field, value):
    if field == "kwargs" and "token" in value:
        value["token"] = "***"  # noqa: S105
    return value


def broken(task, field, value):
    raise KeyError(value)


@pytest.fixture(params=[None, 10], ids=["inline", "offloaded"])
def stored(request, tmp_path, monkeypatch):
    """An app whose jobs repeat a secret wherever they can, and the ids of jobs and a workflow."""
    monkeypatch.setenv("TASKMQ_TRANSPORT", f"sqlite:///{tmp_path}/jobs.db")
    monkeypatch.setenv("TASKMQ_PAYLOAD_STORE", f"file://{tmp_path}/payloads")
    monkeypatch.setenv("TASKMQ_REDACT", HOOK)
    with App(Config.from_env(pool="solo", offload_above=request.param)) as app:

        @app.task(name="sync", retry=Retry(max_attempts=2, base=0, jitter=False), dedup="{token}")
        def sync(*, token, shop):
            current_task().progress("SYNCING", {"using": token})
            raise KeyError(repr(token), f"{shop} refused {token}")

        @app.task(name="django")
        def django(*, token):
            return {"return_value": [f"used {token}"], "args": [], "kwargs": {"token": token}}

        flow = Workflow("flow")
        flow.add(sync.call(token=SECRET + "2", shop="acme"))
        run = flow.submit()
        jobs = [sync.delay(token=SECRET, shop="acme"), django.delay(token=SECRET)]
        Worker(app).run_until_idle(PATIENCE)
        jobs.append(sync.submit(token=SECRET, shop="acme", key=SECRET))
        jobs[-1].revoke()
        yield app, [job.id for job in jobs], run.id


def test_no_page_shows_the_secret(stored):
    app, jobs, workflow = stored
    paths = ["/jobs", "/dead-letters", f"/workflows/{workflow}", *(f"/jobs/{job}" for job in jobs)]
    with TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1)) as client:
        pages = [client.get(prefix + path) for path in paths for prefix in ("", "/api")]
    assert {page.status_code for page in pages} == {200}
    assert [page.url.path for page in pages if "hunter2" in page.text] == []
    assert "acme refused ***" in pages[7].text


@pytest.mark.parametrize("hook", [HOOK, f"{__name__}:broken"])
@pytest.mark.parametrize("form", [[], ["--json"]])
def test_no_command_shows_the_secret(stored, capsys, monkeypatch, hook, form):
    _, jobs, workflow = stored
    monkeypatch.setenv("TASKMQ_REDACT", hook)
    commands = [["dlq", "list"], ["dlq", "show", jobs[0]], ["workflow", "show", workflow]]
    for command in [*commands, ["revoked"], *(["inspect", job] for job in jobs)]:
        assert main([*command, *form]) == 0
        shown = capsys.readouterr()
        assert shown.out
        assert "hunter2" not in shown.out + shown.err, command


def test_a_command_keeps_what_is_not_secret(stored, capsys):
    assert main(["dlq", "show", stored[1][0], "--json"]) == 0
    letter = json.loads(capsys.readouterr().out)
    assert letter["envelope"]["kwargs"] == {"token": "***", "shop": "acme"}
    assert "acme refused ***" in letter["failure"]["traceback"]


def test_a_hook_that_cannot_be_imported_shows_nothing(stored, capsys, monkeypatch):
    monkeypatch.setenv("TASKMQ_REDACT", "nowhere:redact")
    assert main(["inspect", stored[1][0]]) != 0
    shown = capsys.readouterr()
    assert shown.out == ""
    assert "cannot import the redact function 'nowhere:redact'" in shown.err


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.setenv("TASKMQ_TRANSPORT", f"sqlite:///{tmp_path}/jobs.db")
    monkeypatch.setenv("TASKMQ_REDACT", HOOK)
    with App(Config.from_env()) as made:

        @made.task(name="login", retry=Retry(max_attempts=2, base=0, jitter=False))
        def login(*, token, failures):
            if current_task().attempt <= failures:
                raise ValueError(f"refused {token}")
            return f"accepted {token}" if failures == 0 else None

        yield made


def inspected(job_id, capsys):
    assert main(["inspect", job_id, "--json"]) == 0
    return capsys.readouterr().out


def test_the_history_of_a_job_that_succeeded_keeps_only_the_error_type(app, capsys):
    job = app.tasks["login"].delay(token=SECRET, failures=1)
    Worker(app).run_until_idle(PATIENCE)
    shown = inspected(job.id, capsys)
    assert "hunter2" not in shown
    assert "ValueError: (hidden" in shown


def test_a_long_secret_is_masked_where_the_store_has_truncated_it(app, capsys):
    job = app.tasks["login"].delay(token="hunter2" + "0123456789" * 200, failures=2)
    Worker(app).run_until_idle(PATIENCE)
    shown = inspected(job.id, capsys)
    assert "hunter2" not in shown
    assert "0123456789" not in shown


def test_a_secret_that_a_workflow_passes_in_is_masked(app, capsys):
    flow = Workflow("flow")
    token = flow.add(app.task(name="token")(lambda: SECRET))
    flow.add(app.tasks["login"], token=token, failures=2)
    flow.submit()
    Worker(app).run_until_idle(PATIENCE)
    (letter,) = app.dead_letters.list(task="login")
    shown = inspected(letter.id, capsys)
    assert "hunter2" not in shown
    assert "refused ***" in shown


@pytest.mark.parametrize("how", [f"--timeout={PATIENCE}", "--local"])
@pytest.mark.parametrize(("failures", "expected"), [(0, "accepted ***"), (2, "refused ***")])
def test_call_does_not_repeat_the_secret(app, capsys, how, failures, expected):
    keywords = json.dumps({"token": SECRET, "failures": failures})
    words = ["call", "login", "--app", "shop", "--kwargs", keywords, how, "--traceback"]
    worker = Worker(app)
    running = threading.Thread(target=worker.run)
    running.start()
    try:
        main(words, app=app)
    finally:
        worker.stop()
        running.join(PATIENCE)
    shown = "".join(capsys.readouterr())
    assert "hunter2" not in shown
    assert expected in shown


def test_the_variable_applies_to_an_app_that_does_not_read_the_environment(app, capsys):
    job = app.tasks["login"].delay(token=SECRET, failures=0)
    with App(Config(transport=app.config.transport)) as other:
        assert main(["inspect", job.id, "--app", "shop"], app=other) == 0
        with TestClient(create_app(other), "http://localhost", client=("127.0.0.1", 1)) as client:
            page = client.get(f"/jobs/{job.id}").text
    for shown in (capsys.readouterr().out, page):
        assert "***" in shown
        assert "hunter2" not in shown
