"""A step saves its signature and raises ``Ignore``. Sending the signature continues the canvas."""

import json
from types import SimpleNamespace

import pytest
from tests.waiting import PATIENCE, wait_for

from celery import Celery, Task, chord, group
from celery._bridge.engine import engine_for
from celery._bridge.execution import resuming
from celery.exceptions import ChordError, Ignore
from taskmq.errors import TransportUnavailable
from taskmq.records import JobFilter
from taskmq.transport.documents import step_records
from taskmq.worker import Worker
from taskmq_celery.wire.job_pages import UNFINISHED

pytestmark = pytest.mark.rotate("url")


@pytest.fixture(autouse=True)
def _poll_quickly(monkeypatch):
    monkeypatch.setattr(resuming, "MIN_INTERVAL", 0.05)


@pytest.fixture
def app(url, tmp_path, native_canvases):
    (tmp_path / "results").mkdir()
    made = Celery("proj", broker=url, backend=f"file://{tmp_path}/results", set_as_current=True)
    made.conf.broker_transport_options = {"state": url}  # or rpc:// would refuse chords on Redis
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

    def reply(answer, **options):
        app.signature(json.loads(saved.pop())).apply_async(kwargs={"answer": answer}, **options)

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


def is_drained(app):
    return not engine_for(app).transport.find(JobFilter(states=UNFINISHED))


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


def test_a_chord_stops_waiting_for_a_part_that_is_never_sent(app, t, webhook, until, caplog):
    app.conf.result_chord_expires = 0.01
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: is_drained(app))
    assert result.state == "PENDING"
    assert "its chord will not run" in caplog.text


def test_a_chord_outlasts_a_failing_backend(app, t, webhook, until, monkeypatch, caplog):
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    with monkeypatch.context() as patch:
        patch.setattr(type(app.backend), "_get_task_meta_for", lambda *_, **__: 1 / 0)
        until(lambda: "Cannot read the result" in caplog.text)
    webhook.reply(10)
    until(result.ready)
    assert result.get(timeout=1) == 13


@pytest.mark.parametrize("backend", ["rpc://", None])
@pytest.mark.parametrize("shape", ["part", "chain in a header"])
def test_a_chord_resumes_without_a_backend_that_workers_read(
    app, t, webhook, until, shape, backend
):
    app.conf.result_backend = backend
    build, expected = SHAPES[shape]
    build(t, webhook.ask.s()).delay()
    until(lambda: webhook.saved)
    webhook.reply(10)
    until(lambda: ("total", (1, expected - 1)) in t.ran and is_drained(app))


@pytest.mark.parametrize("options", [{"ignore_result": True}, {"task_id": "another"}], ids=str)
def test_a_chord_needs_no_stored_result_of_a_resumed_part(app, t, webhook, until, options):
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    webhook.reply(10, **options)
    until(result.ready)
    assert result.get(timeout=1) == 13


@pytest.mark.parametrize(("answer", "state"), [(10, "SUCCESS"), ("not a number", "FAILURE")])
def test_the_senders_links_do_not_replace_the_report(app, t, webhook, until, answer, state):
    app.conf.result_backend = "rpc://"
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    webhook.reply(answer, link=t.note.si("SUCCESS"), link_error=[t.note.si("FAILURE")])
    until(lambda: result.ready() and ("note", state) in t.ran)
    assert result.state == state


def test_a_resumed_part_fails_its_chord_without_a_stored_error(t, webhook, until):
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    webhook.reply("not a number", ignore_result=True)
    until(result.ready)
    assert "its error is not stored" in str(result.result)


def test_the_backend_decides_if_no_report_is_sent(app, t, webhook, until):
    for end, expected in [("mark_as_done", "SUCCESS"), ("mark_as_revoked", "FAILURE")]:
        result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
        until(lambda: webhook.saved)
        getattr(app.backend, end)(json.loads(webhook.saved.pop())["options"]["task_id"], 5)
        until(result.ready)
        assert result.state == expected


def test_a_report_that_comes_after_its_chord_is_dropped(app, t, webhook, until):
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    webhook.saved.append(webhook.saved[0])
    for answer in (10, 20):
        webhook.reply(answer)
        until(lambda: result.ready() and is_drained(app))
    assert [each for each in t.ran if each[0] == "total"] == [("total", (1, 12))]


@pytest.mark.parametrize("step", ["report", "waiter"])
def test_a_report_outlasts_a_store_outage(app, t, webhook, until, monkeypatch, step):
    app.conf.result_backend, errors = "rpc://", [TransportUnavailable("the store is down")]
    module, name = (resuming, "checkpoints_of") if step == "report" else (step_records, "read")
    original = getattr(module, name)

    def fail_once(*arguments):
        if errors:
            raise errors.pop()
        return original(*arguments)

    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    monkeypatch.setattr(module, name, fail_once)
    webhook.reply(10)
    until(result.ready)
    assert (result.get(timeout=1), errors) == (13, [])


def test_a_report_that_comes_before_its_waiter_is_sent_again(app, t, until):
    app.conf.result_backend = "rpc://"

    @app.task(name="hasty", bind=True)
    def hasty(self, is_resumed=False):
        if is_resumed:
            return 5
        self.signature_from_request().delay(is_resumed=True)
        other = Worker(engine_for(app, pool="solo"), queues=["celery"], name="w2@box")
        assert other.run_until_idle(PATIENCE).succeeded
        raise Ignore

    result = chord([hasty.s()], t.total.s()).delay()
    until(result.ready)
    assert result.get(timeout=1) == 5


def test_a_report_ends_the_wait_at_once(t, webhook, until, monkeypatch):
    monkeypatch.setattr(resuming, "MIN_INTERVAL", 10 * PATIENCE)
    monkeypatch.setattr(resuming, "MAX_INTERVAL", 10 * PATIENCE)
    result = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s()).delay()
    until(lambda: webhook.saved)
    webhook.reply(10)
    until(result.ready)
    assert result.get(timeout=1) == 13


def test_a_frozen_chord_waits_again_when_it_is_applied_again(app, t, webhook, until):
    app.conf.result_backend = "rpc://"
    canvas = chord([t.add.s(1, 0), webhook.ask.s(2)], t.total.s())
    canvas.freeze()
    for answer in (10, 20):
        canvas.delay()
        until(lambda: webhook.saved)
        webhook.reply(answer)
        until(lambda: is_drained(app))
        assert t.ran[-1] == ("total", (1, 2 + answer))


def test_a_report_does_not_use_the_apps_base_class(url):
    class Strict(Task):
        def __call__(self, *args, tenant, **kwargs):
            return super().__call__(*args, **kwargs)

    with Celery("proj", broker=url, task_cls=Strict, set_as_current=False) as app:
        assert not isinstance(app.tasks["celery.report_to_workflow"], Strict)
