"""The dashboard and the commands show a job's steps, and move a suspended job on."""

import json
import re

import pytest
from prometheus_client import CollectorRegistry

from taskmq import App, Config, JobState, ResultTimeout, current_task
from taskmq.admin.history.report import Window, report_of
from taskmq.admin.step_display import HIDDEN
from taskmq.cli.main import main
from taskmq.codec import Payload
from taskmq.errors import StoreFull
from taskmq.observability.prometheus import WorkerMetrics
from taskmq.testing import FakeClock, worker_for
from taskmq.transport import Reservation
from taskmq.transport.documents import step_records
from taskmq.worker import Worker

pytestmark = pytest.mark.rotate("url")


MARKUP = "<b>\x1b[2J</b>"


@pytest.fixture
def sqlite(tmp_path):
    return f"sqlite:///{tmp_path}/jobs.db"


@pytest.fixture
def taskmq(capsys):
    def run(app, *words):
        code = main(["--transport", app.config.transport, *words])
        captured = capsys.readouterr()
        return code, captured.out + captured.err

    return run


def shop(app):
    @app.task(name="label", queue="labels")
    def label():
        return current_task().wait_for("printed")

    @app.task(name="ship")
    def ship():
        return current_task().run("label", label.call())

    @app.task(name="fulfil")
    def fulfil(pin="0000"):
        job = current_task()
        job.step("<i>charge</i>", lambda: {"text": f"{MARKUP} {pin}", "token": "t0ken"})
        job.sleep("cool-off", "1h")
        return job.wait_for("approval")

    return fulfil, ship


def work(app):
    Worker(app, queues=["default", "labels"]).run_until_idle()


def codes(document):
    return [each["code"] for each in document["findings"]]


def test_the_commands_take_a_job_through_its_waits_without_its_code(url, make_app, taskmq):
    app = make_app(url)
    job = shop(app)[0].delay()
    work(app)
    assert "it sleeps in step 'cool-off' for another 60 min" in taskmq(app, "inspect", job.id)[1]
    assert taskmq(app, "run-now", job.id)[0] == 0
    work(app)

    _, text = taskmq(app, "inspect", job.id)
    assert "QUEUED, suspended" in text
    assert f"without a timeout; to send it: taskmq signal {job.id} approval" in text
    assert "visible" not in text
    assert "\x1b" not in text
    steps = json.loads(taskmq(app, "inspect", job.id, "--json")[1])["steps"]
    assert [each["state"] for each in steps["steps"]] == ["done", "done", "waiting"]
    code, text = taskmq(app, "run-now", job.id)
    assert (code, "waits for a signal" in text) == (1, True)
    with pytest.raises(ResultTimeout, match="suspended"):
        job.get(timeout=0.01)

    assert taskmq(app, "signal", job.id, "approval", "--value", "yes")[0] == 2
    for value in ('{"ok": true}', "false"):
        assert taskmq(app, "signal", job.id, "approval", "--value", value, "--key", "k")[0] == 0
    assert job.steps.pending_signals == ["approval"]
    work(app)
    assert job.get() == {"ok": True}
    code, text = taskmq(app, "signal", job.id, "approval")
    assert (code, "has finished (SUCCEEDED)" in text) == (1, True)
    assert taskmq(app, "signal", "nobody", "approval")[0] == 6
    assert taskmq(app, "run-now", "nobody")[0] == 6


def test_the_page_shows_steps_as_text_and_guards_its_actions(sqlite, make_app, dashboard):
    app = make_app(sqlite)
    job = shop(app)[0].delay()
    work(app)
    client, viewer = dashboard(make_app(sqlite)), dashboard(app, read_only=True)
    page = client.get(f"/jobs/{job.id}").text
    assert "&lt;i&gt;charge" in page
    assert "<b>" not in page
    assert "Suspended" in client.get("/jobs").text
    assert not re.search("Run now|Send signal", viewer.get(f"/jobs/{job.id}").text)
    fields = {"id": job.id, "name": "approval"}
    for action in ("signal", "run-now"):
        assert viewer.post(f"/api/jobs/{action}", json=fields).status_code == 403
        assert client.post(f"/actions/jobs/{action}", data=fields).status_code == 403

    assert client.post("/api/jobs/run-now", json={"id": job.id}).json()["count"] == 1
    work(app)
    assert "Run now" not in client.get(f"/jobs/{job.id}").text
    assert client.post("/api/jobs/run-now", json={"id": job.id}).json()["count"] == 0
    form = {**fields, "csrf": client.cookies["taskmq_csrf"]}
    assert client.post("/actions/jobs/signal", data={**form, "value_json": "["}).status_code == 400
    assert client.post("/actions/jobs/signal", data={**form, "value_json": "[1]"}).is_success
    work(app)
    assert job.get() == [1]
    assert client.post("/api/jobs/signal", json=fields).status_code == 409


def hide(task, field, value):
    hidden = {"kwargs": "pin", "result": "token"}.get(field)
    return {**value, hidden: "***"} if hidden and isinstance(value, dict) else value


def test_values_are_redacted_and_hidden_once_the_arguments_are_gone(
    sqlite, make_app, dashboard, taskmq, monkeypatch
):
    monkeypatch.setenv("TASKMQ_REDACT", f"{__name__}:hide")
    app = make_app(sqlite)
    job, client = shop(app)[0].delay(pin="s3cret"), dashboard(app)

    def shown():
        texts = [client.get(f"{prefix}/jobs/{job.id}").text for prefix in ("", "/api")]
        return texts + [taskmq(app, "inspect", job.id, *more)[1] for more in ((), ("--json",))]

    job.signal("s3cret", "s3cret")
    work(app)
    assert all("***" in text and not re.search("s3cret|t0ken", text) for text in shown())
    job.signal("approval")
    job.run_now()
    work(app)
    assert all(HIDDEN in text and not re.search("s3cret|t0ken", text) for text in shown())


def test_many_steps_are_paged_and_other_codecs_are_not_decoded(sqlite, make_app, dashboard, taskmq):
    app = make_app(sqlite)
    job = shop(app)[0].delay()
    (delivery,) = app.transport.reserve(
        Reservation(worker="w", queues=("default",), limit=1, lease=60)
    )
    fields = {"kind": "step", "at": 1.0, "is_done": True, "value": Payload("pickle", b"\x80")}
    steps = (step_records.Step(name=f"s{n}", number=n, **fields) for n in range(10_000))
    app.transport.checkpoint(delivery, {each.name: step_records.encode(each) for each in steps})
    _, text = taskmq(app, "inspect", job.id)
    assert text.count("(1 bytes of pickle)") == 20
    assert "the last 20 of 10,000" in text
    client = dashboard(app)
    assert "steps_before=9951" in client.get(f"/jobs/{job.id}").text
    page = client.get(f"/api/jobs/{job.id}?steps_before=4").json()["job"]["steps"]
    assert [each["name"] for each in page["steps"]] == ["s0", "s1", "s2"]
    assert client.get(f"/api/jobs/{job.id}?steps_before=x").status_code == 400


@pytest.mark.parametrize("way", ["command", "filter", "page"])
def test_a_revoke_reaches_awaited_children_at_once(way, sqlite, make_app, dashboard, taskmq):
    app = make_app(sqlite)
    job, client = shop(app)[1].delay(), dashboard(app)
    work(app)
    (child,) = job.steps.waiting[0].children
    assert f'href="/jobs/{child}"' in client.get(f"/jobs/{job.id}").text
    assert codes(client.get(f"/api/jobs/{job.id}").json())[:2] == ["awaits_children", "child"]
    assert {each["task"] for each in client.get("/api/jobs").json()["jobs"]} == {"ship", "label"}
    if way == "page":
        client.post("/api/jobs/revoke", json={"ids": [job.id]})
    else:
        taskmq(app, "revoke", *([job.id] if way == "command" else ["--task", "ship", "--yes"]))
    assert app.result(child).state is JobState.REVOKED
    assert "Unfinished" in client.get(f"/jobs/{job.id}").text


@pytest.mark.parametrize("way", ["command", "page"])
def test_a_dead_letter_is_replayed_from_a_step(way, sqlite, make_app, dashboard, taskmq):
    app, ran = make_app(sqlite), []

    @app.task(name="pay")
    def pay():
        for name in "abc":
            current_task().step(name, ran.append, name)
        raise ValueError

    job, client = pay.delay(), dashboard(app)
    work(app)
    assert "Steps" in taskmq(app, "dlq", "show", job.id)[1]
    if way == "page":
        edit = "/api/dead-letters/edit"
        assert client.post(edit, json={"id": job.id, "from_step": "x"}).status_code == 400
        client.post(edit, json={"id": job.id, "from_step": "b"})
    else:
        assert taskmq(app, "dlq", "replay", "--all", "--from-step", "b")[0] == 2
        assert taskmq(app, "dlq", "replay", job.id, "--from-step", "x")[0] == 2
        taskmq(app, "dlq", "replay", job.id, "--from-step", "b")
    work(app)
    assert "".join(ran) == "abcbc"


def waiting_with_a_dedup_key(app):
    @app.task(name="review", dedup="{{review}}")
    def review():
        current_task().wait_for("approval")

    return review


def test_a_suspended_job_keeps_its_dedup_key_until_it_is_revoked_or_purged(url, make_app):
    app = make_app(url)
    review = waiting_with_a_dedup_key(app)
    first = review.delay()
    work(app)
    duplicate = review.delay()
    work(app)
    assert duplicate.state is JobState.SUCCEEDED
    first.revoke()
    assert app.transport.acquire("dedup:review", "another", 60)
    app.transport.surrender("dedup:review", "another")
    second = review.delay()
    work(app)
    assert second.steps.waiting
    app.transport.purge("default")
    work(app)
    third = review.delay()
    work(app)
    assert third.steps.waiting


def test_a_job_resumes_early_if_nothing_could_release_its_dedup_key(monkeypatch):
    def refuse(calls):
        raise StoreFull("no space")

    with App(Config(transport="memory://"), clock=FakeClock()) as app, worker_for(app) as worker:
        job = waiting_with_a_dedup_key(app).delay()
        monkeypatch.setattr(app, "submit_many", refuse)
        worker.run_until_idle()
        assert 0 < job.record.visible_at - app._runtime.clock.now() < 60


def test_statistics_count_one_job_and_no_time_suspended(sqlite):
    clock, metrics, registry = FakeClock(), WorkerMetrics(), CollectorRegistry()
    registry.register(metrics)
    with App(Config(transport=sqlite, concurrency=1), clock=clock) as app:
        app.add_hook(metrics)

        @app.task(name="child")
        def child():
            clock.advance(1)

        @app.task(name="parent")
        def parent():
            clock.advance(1)
            current_task().run("child", child.call())
            current_task().sleep("rest", "1h")

        job = parent.delay()
        work(app)
        clock.advance(3600)
        work(app)
        assert job.successful()
        report = report_of(app.transport, Window.of(86_400, clock.now()))
    assert {each.task: each.attempts for each in report.tasks} == {"parent": 1, "child": 1}
    assert (report.total.attempts, report.total.failure_share) == (2, 0)
    assert report.total.wait_p95 < 10
    samples = [sample for metric in registry.collect() for sample in metric.samples]
    assert sum(each.value for each in samples if each.name == "taskmq_jobs_total") == 2
    assert sum(each.value for each in samples if each.name == "taskmq_job_wait_seconds_count") == 2
    assert {each.labels.get("task") for each in samples} == {"parent", "child", None}
