"""A step saves its signature and raises ``Ignore``. Sending the signature continues the canvas."""

import json
from types import SimpleNamespace

import pytest
from tests.waiting import PATIENCE, wait_for

from celery import Celery, chord, group
from celery._bridge.engine import engine_for
from celery._bridge.execution import resuming
from celery.exceptions import ChordError, Ignore
from taskmq.records import JobFilter
from taskmq.worker import Worker
from taskmq_celery.wire.job_pages import UNFINISHED


@pytest.fixture(autouse=True)
def _poll_quickly(monkeypatch):
    monkeypatch.setattr(resuming, "MIN_INTERVAL", 0.05)


@pytest.fixture
def app(url, tmp_path):
    (tmp_path / "results").mkdir()
    made = Celery("proj", broker=url, backend=f"file://{tmp_path}/results", set_as_current=True)
    yield made
    made.close()


@pytest.fixture
def webhook(app):
    saved = []

    @app.task(name="ask", bind=True)
    def ask(self, value, answer=None, at_once=False):
        if answer is not None:
            return value + int(answer)
        if at_once:
            self.signature_from_request().delay(answer=10)
        else:
            saved.append(json.dumps(self.signature_from_request()))
        raise Ignore

    def reply(answer):
        app.signature(json.loads(saved.pop())).delay(answer=answer)

    return SimpleNamespace(ask=ask, reply=reply, saved=saved)


@pytest.fixture
def until(app):
    """Run a worker until a condition holds."""

    def run(condition):
        def has_happened():
            engine = engine_for(app, pool="solo")
            Worker(engine, queues=["celery"], name="w1@box").run_until_idle(PATIENCE)
            return condition()

        wait_for(has_happened, "the canvas")

    return run


SHAPES = {
    "chain": (lambda t, ask: t.add.s(1, 0) | ask | t.add.s(100), 111),
    "chain into a chord": (
        lambda t, ask: t.add.s(1, 0) | ask | group(t.add.s(1), t.add.s(2)) | t.total.s(),
        25,
    ),
    "part": (lambda t, ask: chord([t.add.s(1, 0), ask.clone([2])], t.total.s()), 13),
    "chain in a header": (
        lambda t, ask: chord([t.add.s(1, 0), ask.clone([2]) | t.add.s(100)], t.total.s()),
        113,
    ),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_a_saved_signature_continues_its_canvas(t, webhook, until, shape):
    build, expected = SHAPES[shape]
    result = build(t, webhook.ask.s()).delay()
    until(lambda: webhook.saved)
    assert result.state == "PENDING"
    webhook.reply(10)
    until(result.ready)
    assert result.get(timeout=1) == expected


@pytest.mark.parametrize("shape", SHAPES)
def test_a_task_may_send_its_signature_before_it_ends(t, webhook, until, shape):
    build, expected = SHAPES[shape]
    result = build(t, webhook.ask.s(at_once=True)).delay()
    until(result.ready)
    assert result.get(timeout=1) == expected
    assert len(t.ran) == len(set(t.ran))


def test_a_resumed_part_that_fails_fails_its_chord(t, webhook, until):
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s().on_error(t.tell.s())).delay()
    until(lambda: webhook.saved)
    webhook.reply("not a number")
    until(lambda: any(each[0] == "tell" for each in t.ran))
    assert isinstance(result.result, ChordError)
    assert "not a number" in str(result.result)


def test_a_chord_stops_waiting_for_a_part_that_is_never_sent(app, t, webhook, until, monkeypatch):
    monkeypatch.setattr(resuming, "EXTRA_WAIT", -1e9)
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: not engine_for(app).transport.find(JobFilter(states=UNFINISHED)))
    assert result.state == "PENDING"


def test_a_chord_outlasts_a_failing_backend(app, t, webhook, until, monkeypatch, caplog):
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    with monkeypatch.context() as patch:
        patch.setattr(type(app.backend), "get_task_meta", lambda *_, **__: 1 / 0)
        until(lambda: "Cannot read the result" in caplog.text)
    webhook.reply(10)
    until(result.ready)
    assert result.get(timeout=1) == 13


def test_a_chord_that_cannot_resume_says_what_to_do(app, t, webhook, until, caplog):
    app.conf.result_backend = "rpc://"
    chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    assert "Set taskmq_stepwise=True" in caplog.text
