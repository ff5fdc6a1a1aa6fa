"""Later steps go through publish hooks in their turn, and tasks can edit what follows them."""

import datetime
import decimal
import uuid
from contextlib import contextmanager, suppress

import pytest
from tests.waiting import PATIENCE

from celery import Celery, chain, chord, current_task, group, signals
from celery._bridge.control.doctor import examine
from celery._bridge.engine import engine_for
from celery._bridge.publishing import hooks
from celery.exceptions import ChordError, Reject, Retry
from taskmq import JobState
from taskmq.records import JobFilter
from taskmq.worker import Worker

pytestmark = pytest.mark.rotate("app")


@pytest.fixture(params=["sqlite", "postgres", "redis", "redis+redis"])
def app(request, tmp_path, native_canvases):
    broker, _, backend = request.param.partition("+")
    url = (
        f"sqlite:///{tmp_path}/db"
        if broker == "sqlite"
        else request.getfixturevalue(f"{broker}_url")
    )
    with Celery(broker=url, backend=url if backend else "rpc://") as made:
        made.conf.broker_transport_options = {"state": url}  # or rpc:// would refuse chords
        made.ran, made.actions = [], {}

        @made.task(name="step", bind=True, shared=False)
        def step(self, *inputs, label):
            made.ran.append((label, self.request.get("sent_by")))
            made.actions.get(label, lambda task: None)(self)
            return inputs[0] if inputs else label

        made.step = lambda label: step.s(label=label)
        yield made


def work(app):
    Worker(engine_for(app, pool="solo", concurrency=1), queues=["celery"]).run_until_idle(PATIENCE)
    return [label for label, _ in app.ran]


@contextmanager
def hooked():
    def stamp(headers, **_):
        headers["sent_by"] = current_task.request.kwargs["label"] if current_task else "client"

    signals.before_task_publish.connect(stamp)
    try:
        yield
    finally:
        signals.before_task_publish.disconnect(stamp)


def retry_twice(task):
    if task.request.retries < 2:
        raise task.retry(countdown=0)


def test_each_step_is_published_by_the_task_before_it(app):
    step = app.step
    with hooked():
        result = (step("a").set(link=step("link")) | group(step("b"), step("c")) | step("d"))()
        work(app)
    assert dict(app.ran) == {"a": "client", "link": "a", "b": "a", "c": "a", "d": "c"}
    assert result.get(PATIENCE) == ["a", "a"]


def test_hooks_that_only_the_worker_has_apply_too(app):
    result = (app.step("a") | group(app.step("b"), app.step("c")) | app.step("d"))()
    with hooked():
        work(app)
    assert app.ran == [("a", None), ("b", "a"), ("c", "a"), ("d", "c")]
    assert result.get(PATIENCE) == ["a", "a"]


@contextmanager
def hooked_task(app, kind):
    """A task with a hook of its own, which notes the task that published it."""
    senders = []

    def note(**_):
        senders.append(current_task.request.kwargs["label"] if current_task else "client")

    class Noting(app.Task):
        def apply_async(self, *args, **options):
            note()
            return super().apply_async(*args, **options)

    base = Noting if kind == "override" else app.Task
    task = app.task(name="special", base=base, shared=False)(lambda *_: None)
    if kind == "signal":
        signals.before_task_publish.connect(note, sender="special")
    try:
        yield task, senders
    finally:
        signals.before_task_publish.disconnect(note, sender="special")


@pytest.mark.parametrize("kind", ["override", "signal"])
def test_a_hook_of_another_task_leaves_a_canvas_native(app, kind):
    with hooked_task(app, kind):
        result = (app.step("a") | app.step("b") | app.step("c"))()
        (last,) = engine_for(app).transport.get([result.id])
        assert last.state is JobState.WAITING
        assert work(app) == ["a", "b", "c"]
    assert engine_for(app).transport.get([result.id])[0].enqueued_at == last.enqueued_at


@pytest.mark.parametrize("kind", ["override", "signal"])
@pytest.mark.parametrize(
    "canvas",
    [
        lambda step, special: step("a") | step("b") | special,
        lambda step, special: step("a") | step("b").set(link=special),
        lambda step, special: chord([step("a"), step("b")], special),
        lambda step, special: step("b") | group(each for each in [step("c"), special]),
    ],
    ids=["chain", "link", "chord", "generator"],
)
def test_a_hook_of_one_task_runs_in_the_task_before_it(app, kind, canvas):
    with hooked_task(app, kind) as (special, senders):
        canvas(app.step, special.s()).delay()
        assert senders == []
        work(app)
    assert senders == ["b"]


@pytest.mark.parametrize("kind", ["override", "signal"])
def test_a_hook_that_only_the_worker_has_applies_late_in_a_chain(app, kind):
    (app.step("a") | app.step("b") | app.signature("special")).delay()
    with hooked_task(app, kind) as (_, senders):
        work(app)
    assert senders == ["b"]


def test_doctor_names_the_hook_that_makes_a_canvas_stepwise(app):
    def routes():
        return [each.text for each in examine(app) if each.subject == "wire"]

    with hooked_task(app, "override"):
        _, chains, special = routes()
        assert "chains and chords are native jobs" in chains
        place = "broker" if app.conf.broker_url.startswith("redis") else "job store"
        assert f"canvases with special are Celery messages in the {place}" in special
        assert "because special overrides apply_async" in special
        with hooked():
            assert "because before_task_publish has a receiver" in routes()[1]


def test_a_router_function_is_called_when_the_step_is_published(app):
    app.conf.task_routes = [lambda *_, **__: {"queue": "elsewhere" if app.ran else "celery"}]
    result = (app.step("a") | app.step("b"))()
    assert work(app) == ["a"]
    assert [each.id for each in engine_for(app).transport.find(JobFilter(queue="elsewhere"))] == [
        result.id
    ]


@pytest.mark.parametrize("in_chain", [False, True])
def test_retries_and_replacements_go_through_hooks(app, in_chain):
    app.actions = {"a": retry_twice, "b": lambda task: task.replace(app.step("c"))}
    with hooked():
        steps = [app.step("a") | app.step("b")] if in_chain else [app.step("a"), app.step("b")]
        results = [each.delay() for each in steps]
        work(app)
    assert [sender for label, sender in app.ran if label == "a"] == ["client", "a", "a"]
    assert ("c", "b") in app.ran
    assert [each.get(PATIENCE) for each in results] == (["c"] if in_chain else ["a", "c"])


@pytest.mark.parametrize("stepwise", [False, True])
def test_redelivery_after_publishing_repeats_no_step_and_no_join(app, stepwise):
    def fail_to_settle(self, *_):
        if self.request.kwargs["label"] in "ac" and not self.request.delivery_info["redelivered"]:
            raise Reject(requeue=True)

    type(app.tasks["step"]).on_success = fail_to_settle
    app.conf.taskmq_stepwise = stepwise
    result = (app.step("a") | group(app.step("b"), app.step("c")) | app.step("join"))()
    with hooked():
        assert sorted(work(app)) == ["a", "a", "b", "c", "c", "join"]
    assert result.get(PATIENCE) == ["a", "a"]


def test_a_stepwise_chord_handles_failed_and_added_parts(app):
    app.conf.taskmq_stepwise = True
    app.actions = {"bad": lambda _: 1 / 0, "grow": lambda task: task.add_to_chord(app.step("more"))}
    failed = chord([app.step("bad"), app.step("a")], app.step("never"))()
    grown = chord([app.step("grow"), app.step("a")], app.step("body"))()
    assert "never" not in work(app)
    assert isinstance(failed.get(PATIENCE, propagate=False), ChordError)
    assert grown.get(PATIENCE) == ["grow", "a", "more"]


EDITS = {
    "read": (lambda request, step: [len(request.chain), len(request.callbacks)], "abcl"),
    "stop": (lambda request, step: setattr(request, "chain", None), "al"),
    "clear": (lambda request, step: request.chain.clear(), "al"),
    "skip": (lambda request, step: request.chain.pop(), "acl"),
    "insert": (lambda request, step: request.chain.append(step("x")), "abclx"),
    "unlink": (lambda request, step: setattr(request, "callbacks", None), "abc"),
    "link": (lambda request, step: request.callbacks.append(step("x")), "abclx"),
}


def test_edits_of_the_request_take_effect(app):
    for name, (edit, expected) in EDITS.items():
        app.ran.clear()
        app.actions["a"] = lambda task, edit=edit: edit(task.request, app.step)
        result = (app.step("a").set(link=app.step("l")) | app.step("b") | app.step("c"))()
        assert "".join(sorted(work(app))) == expected, name
        assert result.state == ("SUCCESS" if "c" in expected else "PENDING"), name


def test_a_chain_in_a_native_chord_refuses_an_edit_that_would_stall_it(app):
    app.actions["a"] = lambda task: task.request.chain.append(app.step("x"))
    result = chord([app.step("a") | app.step("b"), app.step("c")], app.step("d"))()
    work(app)
    assert "taskmq_stepwise" in str(result.get(PATIENCE, propagate=False))


def test_a_caught_retry_still_runs(app):
    def catch(task):
        with suppress(Retry):
            retry_twice(task)

    app.actions["a"] = catch
    (app.step("a") | app.step("b"))()
    assert work(app) == ["a", "a", "a", "b"]


def test_headers_keep_their_types_and_ids_need_not_be_text(app):
    values = [uuid.uuid4(), datetime.date(2020, 1, 1), decimal.Decimal("1.5"), b"\xff"]
    app.step("a").apply_async(headers={"sent_by": values}, task_id=7, link=app.step("b"))
    work(app)
    assert app.ran == [("a", values), ("b", None)]


def test_on_message_sees_updates_from_before_the_wait(app):
    @app.task(bind=True, shared=False)
    def count(self):
        for number in range(3):
            self.update_state(state="PROGRESS", meta=number)
        return "done"

    result, seen = count.delay(), []
    work(app)
    result.get(PATIENCE, on_message=lambda meta: seen.append(meta["result"]))
    assert seen == [0, 1, 2, "done"]


def test_worker_hooks_keep_the_links_of_a_chain_that_ends_in_a_group(app):
    (app.step("a") | group(app.step("b"), app.step("c"))).apply_async(link=app.step("l"))
    with hooked():
        assert sorted(work(app)) == list("abcll")


@pytest.mark.parametrize("has_backend", [True, False])
def test_worker_hooks_keep_every_step_of_two_chords(app, has_backend):
    if not has_backend:
        app.conf.result_backend = None
    a, b, c, d, e, f, g, h = map(app.step, "abcdefgh")
    chain(a, group(b, c), d, group(e, f), g, h)()
    with hooked():
        assert work(app) == list("abcdefgh")


def test_a_step_looks_for_hooks_in_its_successors_only(app, monkeypatch):
    app.task(name="unrelated", shared=False)(lambda: None)
    chain(app.step("a"), app.step("b")).delay()
    asked, override = set(), hooks._override
    monkeypatch.setattr(
        hooks, "_override", lambda task, name: asked.add(name) or override(task, name)
    )
    assert work(app) == ["a", "b"]
    assert "step" in asked
    assert "unrelated" not in asked
