"""A succeeded job's result, steps and output are shown without the secrets of its deleted
arguments, and whole if it had none."""

import json

import pytest
from tests.engine.admin.crawl import dashboard
from tests.waiting import PATIENCE

from taskmq import App, Config, Retry, batch, current_task
from taskmq.cli.main import main
from taskmq.cli.values import payload_text
from taskmq.codec import Payload
from taskmq.errors import TransportUnavailable
from taskmq.execution import run_secrets
from taskmq.transport.documents.repeated_secrets import flagged
from taskmq.worker import Worker
from taskmq.workflow import chain, group

SECRET = "plum-7731"  # noqa: S105


def hide_pin(task, field, value):
    return {**value, "pin": "***"} if field == "kwargs" and "pin" in value else value


@pytest.fixture
def make_app(tmp_path):
    apps = []

    def make(**settings):
        settings.setdefault("transport", f"sqlite:///{tmp_path}/jobs.db")
        apps.append(app := App(Config(pool="solo", **settings)))

        @app.task(name="link")
        def link(user, token=None):
            return {"links": [f"/reset/{token} for {user}"], f"key {token}": 1}

        @app.task(name="echo")
        def echo(text, **options):
            return f"got {text} {' '.join(map(str, options.values()))}"

        @app.task(name="answer", retry=Retry(max_attempts=2, base=0, jitter=False))
        def answer(question, api_key=""):
            job = current_task()
            job.step(f"ask {api_key}", lambda: f"stepped {api_key}.")
            if job.attempt == 1:
                raise OSError(f"busy {api_key}.")
            for part in ("streamed ", str(api_key)[:4], str(api_key)[4:], "."):
                job.emit(part)
            return "answered"

        @app.task(name="replace")
        def replace():
            return current_task().replace(link.call("ann", SECRET))

        @app.task(name="group")
        def collect():
            return current_task().replace(group([link.call("ann", SECRET)]))

        @app.task(name="parent")
        def parent():
            return current_task().run("child", link.call("ann", SECRET))

        return app

    yield make
    for app in apps:
        app.close()


@pytest.fixture
def shown(capsys):
    def show(app, job_id):
        Worker(app).run_until_idle(PATIENCE)
        for form in ([], ["--json"]):
            main(["inspect", job_id, *form, "--app", "shop"], app=app)
        with dashboard(app) as client:
            pages = [client.get(f"{prefix}/jobs/{job_id}").text for prefix in ("", "/api")]
        return "".join([*capsys.readouterr(), *pages])

    return show


@pytest.mark.parametrize("store", ["memory", "sqlite", "redis", "postgres"])
def test_a_result_is_masked_for_operators_and_whole_for_the_program(
    store, make_app, shown, request, tmp_path
):
    urls = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    app = make_app(transport=urls.get(store) or request.getfixturevalue(f"{store}_url"))
    link, echo = app.tasks["link"], app.tasks["echo"]
    job = link.delay("ann", SECRET)
    flow = chain(link.call("bob", SECRET), echo.partial(), echo.partial()).submit()
    text = shown(app, job.id)
    assert SECRET not in text
    assert "/reset/*** for ann" in text
    assert job.get(0) == {"links": [f"/reset/{SECRET} for ann"], f"key {SECRET}": 1}
    assert SECRET in flow.get(0)
    text = "".join(shown(app, each.id) for each in app.jobs(task="echo"))
    assert SECRET not in text
    assert "got got {'links': ['/reset/*** for bob']" in text


@pytest.mark.parametrize(
    ("options", "settings"),
    [
        ({"login": {"X-Api-Key": SECRET}}, {}),
        ({"login": json.dumps({"password2": SECRET})}, {}),
        ({"login": [["Authorization", SECRET]]}, {}),
        ({"login": f"https://ann:{SECRET}@example.org"}, {}),
        ({"login": f"/feed?sig={SECRET}"}, {}),
        ({"iban": SECRET}, {"secret_names": ("iban",)}),
        ({"contraseña": SECRET}, {"secret_names": ("contraseña",)}),
        ({"pin": SECRET}, {"redact": f"{__name__}:hide_pin"}),
        ({"token": SECRET, "page": "x" * 500}, {"keep_arguments": 10}),
        ({"token": SECRET}, {"encryption_keys": ("a" * 43 + "=",)}),
        ({"token": SECRET, "page": "x" * 5000}, {"offload_above": 1000}),
    ],
)
def test_each_kind_of_secret_is_masked_in_a_result(options, settings, make_app, shown, tmp_path):
    if "offload_above" in settings:
        settings = {**settings, "payload_store": f"file://{tmp_path}/payloads"}
    app = make_app(**settings)
    text = shown(app, app.tasks["echo"].delay(f"<{SECRET}>", **options).id)
    assert SECRET not in text
    assert "got <***>" in text


@pytest.mark.parametrize("secret", ['pä"ss\\wo\nrd', 'a "long" secret, with a tab\t', 90417])
def test_a_secret_that_json_changes_is_masked(secret, make_app, shown):
    app = make_app()
    assert "/reset/*** for ann" in shown(app, app.tasks["link"].delay("ann", secret).id)


@pytest.mark.parametrize("task", ["replace", "parent", "group"])
def test_a_result_that_comes_from_another_job_is_masked(task, make_app, shown):
    app = make_app()
    assert "/reset/*** for ann" in shown(app, app.tasks[task].delay().id)
    assert SECRET not in "".join(shown(app, job.id) for job in app.jobs())


def test_the_result_of_a_batch_is_masked(make_app, shown):
    app = make_app()

    @app.task
    @batch(10, wait=0)
    def log_in(logins: list[dict]) -> list[str]:
        return [f"used {each['password']}." for each in logins]

    assert "used ***." in shown(app, log_in.delay({"password": SECRET}).id)


@pytest.mark.parametrize("given", [(), ("",), (None,)])
def test_a_job_without_a_secret_hides_nothing(given, make_app, shown):
    app = make_app()
    text = shown(app, app.tasks["answer"].delay("why", *given).id)
    key = given[0] if given else ""
    assert all(f"{word} {key}." in text for word in ("stepped", "busy", "streamed"))
    assert "no longer stored" not in text


def test_steps_and_output_stay_visible_around_a_secret(make_app, shown):
    app = make_app()
    text = shown(app, app.tasks["answer"].delay("why", SECRET).id)
    assert SECRET not in text
    assert all(part in text for part in ("ask ***", "stepped ***.", "streamed ***.", "answered"))


def test_a_secret_that_the_job_does_not_repeat_is_deleted(make_app, shown):
    app = make_app()
    job = app.tasks["link"].delay("ann", None)
    quiet = app.task(name="quiet")(lambda token: current_task().emit("hello")).delay(SECRET)
    assert "hello" in shown(app, quiet.id)
    assert SECRET.encode() not in quiet.record.envelope
    assert job.record.envelope == b""


def test_output_is_hidden_from_a_reader_with_rules_that_the_worker_lacked(make_app, shown):
    worker = make_app()
    job = worker.tasks["answer"].delay(SECRET)
    Worker(worker).run_until_idle(PATIENCE)
    assert "streamed" not in shown(make_app(secret_names=("question",)), job.id)


@pytest.mark.parametrize("error", [TransportUnavailable("down"), RuntimeError()])
def test_a_failed_search_hides_the_output_and_fails_no_job(error, make_app, shown, monkeypatch):
    def fail(*arguments):
        raise error

    monkeypatch.setattr(run_secrets, "steps_of", fail)
    app = make_app()
    job = app.tasks["answer"].delay("why", SECRET)
    text = shown(app, job.id)
    assert job.get(0) == "answered"
    assert SECRET not in text
    assert "streamed" not in text


CELERY_APP = """
import os
from celery import Celery

app = Celery("proj", broker=os.environ["BROKER"], backend=os.environ["BACKEND"])
app.conf.taskmq_recent_successes = 0

@app.task
def link(user, token=""):
    return f"/reset/{token} for {user}"
"""


@pytest.mark.parametrize(
    ("broker", "backend"),
    [
        ("redis", "redis"),
        pytest.param("redis", "file", marks=pytest.mark.extended),
        pytest.param("sqlite", "redis", marks=pytest.mark.extended),
        pytest.param("postgres", "file", marks=pytest.mark.extended),
        pytest.param("rabbitmq", "redis", marks=pytest.mark.extended),
    ],
)
def test_the_result_of_a_celery_task_is_masked(broker, backend, launcher, request, tmp_path):
    urls = {"sqlite": f"sqlite:///{tmp_path}/jobs.db", "file": f"file://{tmp_path}"}
    for name, kind in (("BROKER", broker), ("BACKEND", backend)):
        launcher.environment[name] = urls.get(kind) or request.getfixturevalue(f"{kind}_url")
    launcher.write(CELERY_APP)
    worker = launcher.python("-m", "celery", "-A", "proj", "worker", "-c", "1")
    secret, empty, value = launcher.ask(
        f"from proj import link; a, b = link.delay('ann', '{SECRET}'), link.delay('bob'); "
        "import json; b.get(60); print(json.dumps([a.id, b.id, a.get(60)]))"
    )
    assert worker.stop() == 0
    command = ("-m", "taskmq", "inspect", "--app", "proj:app")
    texts = [launcher.run_python(*command, each, check=True).stdout for each in (secret, empty)]
    assert value == f"/reset/{SECRET} for ann"
    assert SECRET not in texts[0]
    if broker == "rabbitmq":  # no store keeps what the worker has found
        assert "no longer stored" in texts[0]
    else:
        assert "/reset/*** for ann" in texts[0]
        assert "/reset/ for bob" in texts[1] or "17 bytes of kombu-json" in texts[1]


@pytest.mark.parametrize("text", ['{"ok":1}', "[1]", '"done"', "1"])
def test_the_flag_of_a_result_is_not_printed(text):
    assert payload_text(flagged(Payload("json", text.encode()))) == text
