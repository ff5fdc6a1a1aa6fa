"""The items of Celery's map, starmap and chunks are masked as the mapped task's arguments."""

import msgspec
import pytest
from tests.engine.admin.crawl import dashboard

from celery import Celery
from taskmq.admin.masking.redaction import Redaction
from taskmq.jobs.envelope import Envelope
from taskmq.transport.event_source import TEXT

SECRET = "plum-7731"  # noqa: S105


@pytest.fixture
def app(redis_url):
    with Celery(broker=redis_url, set_as_current=False) as app:

        @app.task(name="login", shared=False)
        def login(token, user=None): ...

        @app.task(name="verify", shared=False)
        def verify(code, user=None): ...

        yield app


def hide_code(task, field, value):
    return {**value, "code": "***"} if (task, field) == ("verify", "kwargs") else value


@pytest.mark.parametrize("name", ["login", "verify"])
def test_pages_mask_the_items_by_name_and_by_the_hook(app, name, monkeypatch):
    if name == "verify":
        monkeypatch.setenv("TASKMQ_REDACT", f"{__name__}:hide_code")
    task, rows = app.tasks[name], [(SECRET, "ada")]
    for work in (task.map([SECRET]), task.starmap(rows), task.chunks(rows, 1)):
        work.apply_async()
    with dashboard(app) as client:
        jobs = client.get("/api/jobs").json()["jobs"]
        assert not any(SECRET in client.get(f"/jobs/{job['id']}").text for job in jobs)
        assert client.get("/api/jobs", params={"argument": SECRET}).json()["jobs"] == []
    shown = sorted(job["arguments"].partition("it=")[2] for job in jobs)
    assert shown == ["['***']", "[['***', 'ada']]", "[['***', 'ada']]"]


def test_a_map_inside_the_arguments_is_masked_there_and_in_errors(app):
    work = {"task": "celery.map", "args": [], "kwargs": {"task": {"task": "login"}, "it": [SECRET]}}
    job = Redaction.of_call(app._taskmq_engine()._runtime, None, "verify", [work], {})
    assert job.argument("args")[0]["kwargs"]["it"] == ["***"]
    assert job.text("error", f"refused {SECRET}") == "refused ***"


def test_items_that_an_event_has_only_as_text_are_all_masked(app):
    text = f"{{'task': login(), 'it': [('{SECRET}', <User>)]}}"
    args, kwargs = (msgspec.Raw(msgspec.json.encode(each)) for each in ("()", text))
    envelope = Envelope(
        v=1, id="a", task="celery.starmap", queue="q", codec=TEXT, args=args, kwargs=kwargs
    )
    job = Redaction.of_envelope(
        app._taskmq_engine()._runtime, None, envelope.task, msgspec.json.encode(envelope)
    )
    assert job.printed("kwargs", text) == "{'task': login(), 'it': '***'}"
    assert job.text("error", f"refused {SECRET}") == "refused ***"
