"""Celery's call forms on the tasks, results and app of a converted project."""

import copy
import inspect
import logging
import math
import pickle
import subprocess
import sys
from collections import OrderedDict
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from http import HTTPStatus
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pytest

import taskmq
from taskmq import App, Config, ConfigError, JobState, Result, Retry, Task, compat
from taskmq.admin.masking.redaction import Redaction
from taskmq.compat import (
    AsyncResult,
    CeleryMethods,
    EagerResult,
    current_app,
    current_task,
    usage_warnings,
)
from taskmq.errors import TransportUnavailable
from taskmq.execution.executor import Executor
from taskmq.jobs.envelope import load
from taskmq.tasks import adoption
from taskmq.transport import Reservation
from taskmq.workflow import chain

pytestmark = pytest.mark.unit


@pytest.fixture
def make(monkeypatch):
    monkeypatch.setattr(adoption, "_adopter", None)
    monkeypatch.setattr(adoption, "_tasks", {})
    monkeypatch.delenv("TASKMQ_REPLACES", raising=False)
    apps = []

    def make(**settings):
        usual = {"broker": "memory://", "backend": "cache+memory://"}
        apps.append(compat.ConvertedApp(**usual | {"taskmq_drain_celery": False} | settings))
        return apps[-1]

    yield make
    for each in apps:
        each.close()


@pytest.fixture
def app(make):
    return make()


@pytest.fixture
def eager(make):
    return make(task_always_eager=True)


def plus(x, y=0):
    return x + y


@pytest.fixture
def add(app):
    return app.task(name="add")(plus)


def run_one(app):
    """Run the next job of the default queue, and return its settlement."""
    wanted = Reservation(queues={"celery": 1}, worker="w1", lease=60, limit=1)
    (delivery,) = app.transport.exchange((), wanted).deliveries
    settlement = Executor(app._runtime, worker="w1").execute(delivery).settlement
    app.transport.settle([settlement])
    return settlement


def stored(result):
    return load(result.native.record.envelope)


def sent_options(task, **options):
    with patch.object(task, "submit_call") as submit:
        submit.return_value.app._runtime.is_eager = False
        task.apply_async((1,), **options)
    return submit.call_args.args[0].with_


# -- calling ---------------------------------------------------------------------------------


def test_delay_returns_celerys_view_and_submit_the_native_handle(app, add):
    result = add.delay(1, y=2)
    assert (type(result), result.state, result.ready()) == (AsyncResult, "PENDING", False)
    assert (result.args, result.kwargs) == ([1], {"y": 2})
    run_one(app)
    assert (result.get(timeout=1, no_ack=True), result.status, result.info) == (3, "SUCCESS", 3)
    assert result.name == "add"
    assert (result.queue, result.retries, result.parent) == ("celery", 0, None)
    assert compat.celery_result(result) is result
    assert compat.celery_result(result.native) == result
    assert type(add.submit(1)) is type(add.call(1).submit()) is Result
    assert add.options(after=result).call(1).with_.after == (result.id,)
    assert compat.celery_task(add) is add


def test_apply_async_translates_its_options(add):
    job = stored(
        add.apply_async(
            [1],
            task_id="mine",
            eta=datetime(2040, 1, 2),  # Celery reads it as UTC.
            countdown=0,
            expires="2041-01-01T00:00:00Z",
            queue="mail",
            priority=20,
            headers={"a": 1},
            time_limit=9,
            soft_time_limit=5,
            ignore_result=True,
            serializer="json",
            retry=True,
            retry_policy={"max_retries": 1},
            link=None,
            colour="red",
        )
    )
    assert (job.id, job.queue, job.priority, job.headers) == ("mine", "mail", 9, {"a": 1})
    assert (job.timeout, job.hard_timeout, job.store_result) == (5, 9, False)
    assert job.eta == datetime(2040, 1, 2, tzinfo=timezone.utc).timestamp()
    assert job.expires_at == datetime(2041, 1, 1, tzinfo=timezone.utc).timestamp()


def test_priorities_are_reversed_on_redis(make):
    task = make(broker="redis://127.0.0.1:1").task(plus)
    assert sent_options(task, priority=3).priority == -3


@pytest.mark.parametrize(
    ("kind", "options", "queue"),
    [
        ("direct", {"routing_key": "feed.new"}, None),
        ("direct", {"routing_key": "other", "queue": "mail"}, "mail"),
        ("direct", {"routing_key": "post", "exchange": "x"}, "mail"),
        ("topic", {"routing_key": "feed.new.rss"}, "feeds"),
    ],
)
def test_a_routing_key_chooses_the_queue_where_it_does_in_celery(make, kind, options, queue):
    queues = {"feeds": {"routing_key": "feed.#"}, "mail": {"routing_key": "post"}}
    task = make(task_queues=queues, task_default_exchange_type=kind).task(plus)
    assert sent_options(task, **options).queue == queue


@pytest.mark.parametrize(
    "options",
    [
        {"link_error": "handler"},
        {"link": "next"},
        {"exchange": "logs"},
        {"exchange": "logs", "routing_key": "nowhere"},
        {"serializer": "pickle"},
        {"priority": "high"},
        {"connection": object()},
    ],
    ids=lambda options: "-".join(options),
)
def test_an_option_without_a_counterpart_is_named_and_nothing_is_sent(app, add, options):
    with pytest.raises(ConfigError, match=f"add: {next(iter(options))}"):
        add.apply_async((1,), **options)
    assert not list(app.jobs())


def test_text_is_not_taken_apart_into_arguments(add):
    with pytest.raises(TypeError, match="args must be a list or a tuple"):
        add.apply_async("ab")


def test_a_signature_merges_arguments_and_cannot_be_chained(app, add):
    result = add.s(2).set(queue="mail").delay(1)
    assert (result.args, result.queue) == ([1, 2], "mail")
    assert (add.si(2, 3)(7), add.signature((2,), {"y": 1}).apply().get()) == (5, 3)
    assert add.s(1) == add.subtask((1,))
    with pytest.raises(ConfigError, match=r"taskmq\.workflow"):
        add.s(1) | add.s(2)
    entry = app.periodic_entries[app.add_periodic_task(10, add.s(1, y=2).set(queue="mail"))]
    assert (entry["args"], entry["kwargs"], entry["options"]) == ((1,), {"y": 2}, {"queue": "mail"})


def test_apply_and_eager_mode_give_eager_results(eager):
    @eager.task(bind=True)
    def probe(self, x):
        return 1 / x, self.request.id, self.request.retries, self.request.is_eager

    done = probe.apply((1,), task_id="t1", retries=2)
    assert (type(done), done.get(), done.successful()) == (EagerResult, (1, "t1", 2, True), True)
    for failed in probe.apply((0,)), probe.delay(0):
        assert isinstance(failed, EagerResult)
        assert compat.is_eager_result(failed)
        assert (failed.status, type(failed.info)) == ("FAILURE", ZeroDivisionError)
        with pytest.raises(ZeroDivisionError):
            failed.get()
    with pytest.raises(ZeroDivisionError):
        probe.apply((0,), throw=True)


def test_on_commit_needs_django(add):
    with pytest.raises(ConfigError, match="ConvertedDjangoApp"):
        add.delay_on_commit(1)


DJANGO_PROGRAM = """
import django
from django.conf import settings
from django.db import transaction
from taskmq.integrations.django import ConvertedDjangoApp

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": database})
django.setup()
app = ConvertedDjangoApp(broker="memory://", task_always_eager=True)
say = app.task(name="say")(lambda text: print(text))
with transaction.atomic():
    say.delay_on_commit("rolled back")
    transaction.set_rollback(True)
with transaction.atomic():
    say.delay_on_commit("second")
    say.apply_async_on_commit(["third"], countdown=5)
    print("first")
"""


def test_on_commit_waits_for_djangos_transaction():
    pytest.importorskip("django")
    printed = subprocess.check_output([sys.executable, "-c", DJANGO_PROGRAM], text=True, timeout=60)
    assert printed.split() == ["first", "second", "third"]


# -- which tasks have the methods ------------------------------------------------------------


def test_every_kind_of_task_gets_the_methods_and_loses_them_in_a_plain_app(make):
    subclasses = []

    class Base(Task):
        retry = Retry(max_attempts=2)

        def __init_subclass__(cls):
            subclasses.append(cls.__name__)

    class Own(Base):
        def run(self): ...

    early = taskmq.task(name="early")(plus)
    app = make()
    late = taskmq.task(name="late", retry="default")(plus)
    tasks = [early, late, app.task(name="based", base=Base)(plus), app.register(Own)]
    assert subclasses == ["Own", "Base"]
    app.Task = Base
    app.load()
    assert isinstance(early, Base)
    assert [each.max_retries for each in tasks] == [3, 2, 1, 1]
    with patch("taskmq.compat.CeleryMethods.retry") as retry:
        assert [each.retry for each in tasks] == [retry] * 4
    with App(Config(eager=True), adopt=True), pytest.raises(AttributeError, match="Celery's name"):
        early.apply_async()
    assert early.retry is None


def test_the_projects_own_members_win(app):
    class Mixin:
        def update_state(self):
            return "own"

    class Base(Task, Mixin):
        time_limit = "soon"

        def apply_async(self, *args, **options):
            return super().apply_async(*args, queue="audited", **options)

    task = app.task(base=Base)(plus)
    task.s = "mine"
    assert (task.update_state(), task.time_limit, task.s) == ("own", "soon", "mine")
    assert task.delay(1).queue == "audited"


def test_the_keyword_of_an_older_conversion_is_accepted(make, caplog):
    app = make(celery_calls=True)
    app.load()
    assert type(app.task(name="add")(plus).delay(1)) is AsyncResult
    assert not caplog.records
    with pytest.raises(ConfigError, match=r"celery_calls=False .* remove it"):
        make(celery_calls=False)


def test_a_task_that_is_defined_again_is_the_first_one(make):
    app = make()

    def define():
        return app.task(name="one")(lambda: 1)

    assert define() is define()
    with pytest.raises(ConfigError, match="two tasks are named 'one'"):
        app.task(name="one")(plus)


@pytest.mark.parametrize("autospec", [None, True])
@pytest.mark.parametrize("name", ["apply_async", "delay", "retry", "update_state", "signature"])
def test_patches_are_undone(add, name, autospec):
    before = getattr(add, name), dict(vars(add))
    with patch.object(add, name, autospec=autospec) as mock:
        assert getattr(add, name)() is mock.return_value
    assert (getattr(add, name), vars(add)) == before


def test_jobs_and_direct_calls_use_a_patched_run(eager):
    task = eager.task(plus)
    with patch.object(task, "run", return_value=0):
        assert (task(1), task.delay(1).get()) == (0, 0)
    assert (task(1), task.delay(1).get()) == (1, 1)


def test_a_mock_of_apply_async_sees_delay(add):
    with patch.object(add, "apply_async") as mock:
        add.delay(1, y=2)
    mock.assert_called_once_with((1,), {"y": 2})
    with patch.object(CeleryMethods, "apply_async", autospec=True) as mock:
        add.s(1).delay()
    mock.assert_called_once_with(add, (1,), {})


# -- inside a task ---------------------------------------------------------------------------


def test_retry_has_celerys_defaults(app):
    task = app.task(bind=True)(lambda self: self.retry())
    result = task.delay()
    assert (run_one(app).delay, result.state) == (180, "RETRY")
    for _ in range(3):
        assert not result.ready()
        result.native.run_now()
        run_one(app)
    with pytest.raises(compat.MaxRetriesExceededError):
        result.get(timeout=1)


def test_retry_takes_a_limit_and_raises_the_error_in_the_task(eager):
    @eager.task(bind=True, retry=compat.celery_retry(max_attempts=2))
    def fetch(self):
        try:
            self.retry(exc=OSError(), max_retries=5, eta=datetime.now(timezone.utc) + timedelta(1))
        except OSError:
            return self.request.retries

    assert fetch.delay().get() == 5


def test_a_retry_that_is_not_raised_still_happens(app):
    after = []

    @app.task(bind=True)
    def poll(self):
        self.retry(countdown=7, throw=False)
        after.append(self.request.retries)

    result = poll.delay()
    assert (run_one(app).delay, result.state, after) == (7, "RETRY", [0])


def test_an_async_task_can_retry_and_read_its_request(eager):
    @eager.task(bind=True)
    async def poll(self):
        return current_task.request.retries or self.retry(throw=False)

    assert poll.delay().get() == 1


def test_retry_refuses_options(eager):
    task = eager.task(bind=True)(lambda self: self.retry(queue="slow"))
    with pytest.raises(ConfigError, match=r"retry\(queue=...\) is not supported"):
        task.delay().get()


def test_a_test_can_set_the_request_of_a_direct_call(app):
    @app.task(bind=True)
    def fetch(self, url):
        assert (self.request.args, current_task.name) == ((url,), self.name)
        self.update_state(state="STARTED")
        self.retry(exc=OSError(self.request.id, self.request.retries))

    fetch.push_request(id="a", retries=2, hostname="h")
    assert (fetch.request.get("hostname"), fetch.request.get("other", 1)) == ("h", 1)
    with pytest.raises(OSError, match=r"a\] 2"):
        fetch("u")
    fetch.request.called_directly = False
    with pytest.raises(compat.RetryRequested):
        fetch("u")
    fetch.pop_request()
    with patch.object(fetch.request, "retries", 9), pytest.raises(OSError, match="9"):
        fetch("u")
    assert (fetch.request.id, fetch.request.retries, bool(current_task)) == (None, 0, False)


def test_the_request_has_celerys_fields(app):
    @app.task(bind=True)
    def probe(self, x, y):
        request = current_task.request
        assert (current_task, app.current_task) == (self, self)
        assert request.correlation_id == request.id
        names = "args kwargs retries hostname called_directly is_eager eta tenant"
        return [getattr(request, name) for name in names.split()], request.delivery_info

    result = probe.apply_async((1,), {"y": 2}, priority=4, headers={"tenant": "a"})
    run_one(app)
    fields, info = result.get(timeout=1)
    assert fields == [[1], {"y": 2}, 0, "w1", False, False, None, "a"]
    assert (info["routing_key"], info["priority"]) == ("celery", 4)
    with pytest.raises(AttributeError, match="no task is running"):
        _ = current_task.request
    assert app.current_task is None


@pytest.mark.parametrize("state", ["PROGRESS", "Step 1: copy", "STARTED", "PENDING", "SUCCESS"])
def test_a_reader_sees_the_reported_state(app, state):
    seen = []

    @app.task(bind=True)
    def work(self):
        self.update_state(state=state, meta={"done": 1})
        seen.append((result.state, result.info, result.ready()))

    result = work.delay()
    run_one(app)
    assert seen == [(state, {"done": 1}, state == "SUCCESS")]


@pytest.mark.parametrize(
    ("backend", "value"), [("redis://", "reported"), ("django-db", "returned")]
)
def test_a_reported_success_is_final_where_celerys_backend_keeps_it(make, backend, value):
    app = make(backend=backend)

    @app.task(bind=True)
    def work(self):
        self.update_state(state="SUCCESS", meta="reported")
        return "returned"

    result = work.delay()
    run_one(app)
    assert (result.get(timeout=1), work.apply().get()) == (value, "returned")


def test_a_reported_failure_is_read_as_an_exception(app):
    @app.task(bind=True)
    def work(self):
        self.update_state(self.request.id, "FAILURE", KeyError("a"))
        return result.failed(), repr(result.result)

    result = work.delay()
    run_one(app)
    assert list(result.get(timeout=1)) == [True, "KeyError('a')"]


def test_update_state_of_another_job_needs_it_to_be_running(app, add):
    result = add.delay(1)
    with pytest.raises(ConfigError, match="needs a running job, and this one is QUEUED"):
        add.update_state(result.id, "SENT")
    app.transport.exchange((), Reservation(queues={"celery": 1}, worker="w", lease=60, limit=1))
    add.update_state(result.id, "HALF", 50)
    assert (result.state, result.info) == ("HALF", 50)


# -- results and the app ---------------------------------------------------------------------


def test_a_result_finds_its_app_on_first_use(make):
    result = AsyncResult(task_id="a")
    assert (result, str(result), repr(result)) == ("a", "a", "<AsyncResult: a>")
    assert not current_app
    assert not hasattr(current_app, "__wrapped__")
    with pytest.raises(ConfigError, match="there is no app yet"):
        _ = result.state
    app = make()
    sent = app.task(plus).apply_async((1,), task_id="a")
    run_one(app)
    copies = [pickle.loads(pickle.dumps(sent)), copy.deepcopy(sent)]  # noqa: S301  # our own data
    same = [result, *copies, AsyncResult("a", app=current_app), current_app.AsyncResult("a")]
    assert [each.result for each in same] == [1] * 5
    assert set(same) == {sent}


def test_a_failed_job_runs_again_under_its_id(app, add):
    failed = add.apply_async((1, "x"), task_id="sum-1")
    run_one(app)
    assert failed.state == "FAILURE"
    again = add.apply_async((1, 2), task_id="sum-1")
    assert (again.id, again.state) == ("sum-1", "PENDING")
    run_one(app)
    assert AsyncResult("sum-1").get(timeout=0) == 3


def test_a_dead_letter_that_cannot_be_deleted_stays_and_the_call_raises(app, add):
    failed = add.apply_async((1, "x"), task_id="sum-1")
    run_one(app)
    down = patch.object(app.transport, "bury", side_effect=TransportUnavailable("down"))
    with down, pytest.raises(TransportUnavailable):
        add.apply_async((1, 2), task_id="sum-1")
    assert [letter.id for letter in app.dead_letters.list()] == [failed.id]


@pytest.mark.parametrize("by_id", [False, True])
def test_forget_deletes_a_failure_but_no_unfinished_job(app, add, by_id):
    sent = add.delay(1, "x")
    result = AsyncResult(sent.id) if by_id else sent
    result.forget()
    run_one(app)
    assert AsyncResult(result.id).state == "FAILURE"
    result.forget()
    assert (result.state, result.result) == ("PENDING", None)
    assert not list(app.dead_letters.list())


def test_result_extended_keeps_the_arguments_of_succeeded_jobs(make):
    assert make(result_extended=True).config.keep_arguments > 1_000_000


def test_current_app_passes_patches_on(app):
    with patch.object(current_app, "send_task") as outer:
        with patch.object(current_app, "send_task") as inner:
            assert app.send_task is inner
        assert app.send_task is outer
    assert "send_task" not in vars(app)


def test_a_result_refuses_what_it_cannot_do(add):
    result = add.delay(1)
    with pytest.raises(ConfigError, match="on_message"):
        result.get(on_message=print)
    with pytest.raises(ConfigError, match="SIGHUP"):
        result.revoke(terminate=True, signal="SIGHUP")
    with pytest.raises(ConfigError, match="children"):
        _ = result.children
    with pytest.raises(ConfigError, match="backend="):
        AsyncResult("a", backend=object())
    assert result.state == "PENDING"


def test_control_revokes_and_purges(app, add):
    results = [add.delay(n) for n in range(5)]
    results[0].revoke(terminate=True, signal="SIGKILL")
    app.control.revoke(results[1].id, terminate=True)
    app.control.revoke([results[2].id, "unknown"])
    assert [each.state for each in results] == ["REVOKED"] * 3 + ["PENDING"] * 2
    assert (app.control.purge(), app.control.ping()) == (2, [])
    assert app.control.inspect(timeout=1).active() is None
    with pytest.raises(AttributeError, match="no remote commands"):
        app.control.shutdown()
    with pytest.raises(AttributeError, match="use one of ping"):
        app.control.inspect().conf()


@pytest.mark.parametrize(
    ("release", "expected"), [("5.6", ("routed", 0, True)), ("5.7", ("own", 2, False))]
)
def test_send_task_applies_the_tasks_options_as_its_release_did(make, release, expected):
    app = make(taskmq_replaces=release, task_routes={"add": "routed"})
    app.task(name="add", queue="own", priority=2, store_result=False)(plus)
    job = stored(app.send_task("add", args=[1], countdown=5))
    assert (job.queue, job.priority, job.store_result) == expected
    assert job.eta == pytest.approx(job.enqueued_at + 5)


def test_send_task_goes_to_the_broker_in_eager_mode(make, tmp_path):
    app = make(broker=f"sqlite:///{tmp_path}/jobs.db", task_always_eager=True)
    app.task(name="add")(plus)
    result = app.send_task("add", [1])
    app.conf.task_always_eager = False
    assert app.result(result.id).state is JobState.QUEUED


def test_send_task_on_the_engine_alone_loads_the_task_modules(make, tmp_path, monkeypatch):
    (tmp_path / "lazy_jobs.py").write_text("import taskmq\n@taskmq.task\ndef ping(): ...\n")
    monkeypatch.syspath_prepend(tmp_path)
    app = make(imports=["lazy_jobs"])
    app.celery_messages = None
    assert app.send_task("lazy_jobs.ping").name == "lazy_jobs.ping"
    with pytest.raises(ConfigError, match=r"send_task\('other'\) needs taskmq's celery package"):
        app.send_task("other")


# -- an exception's arguments ----------------------------------------------------------------


def error_of(app, *args):
    @app.task
    def fail(password):
        raise ValueError(*args)

    result = fail.delay("hunter2-hunter2")
    run_one(app)
    return result


def test_long_and_nested_arguments_keep_their_types(app):
    class Detail(str):
        __slots__ = ()

        def __repr__(self):
            return "Detail()"

    at = datetime(2040, 1, 2, tzinfo=ZoneInfo("Asia/Tokyo"))
    row = OrderedDict(
        at=at, sum=Decimal("1.5"), why=Detail("no"), limit=-math.inf, code=HTTPStatus.OK
    )
    args = ({"rows": [row] * 300}, "long " * 10_000, (1, None))
    assert error_of(app, *args).result.args == args


def test_arguments_beyond_the_limit_are_shortened_and_keep_their_types(app):
    cycle = []
    cycle += [cycle, cycle]
    result = error_of(app, {"rows": list(range(200_000))}, cycle, "x" * 1_000_000)
    rows, nested, text = result.result.args
    assert (rows["rows"][:2], rows["rows"][-1], nested, text[0]) == ([0, 1], "…", ["…"], "x")
    assert sum(map(len, result.native.record.failure.args)) < 270_000


def test_a_secret_in_a_long_argument_is_masked(app):
    record = error_of(app, ["pad" * 10_000, "hunter2-hunter2", "pad" * 10_000]).native.record
    (shown,) = Redaction(app._runtime, None, record).with_errors().failure.args
    assert len(shown) > 60_000
    assert "hunter2" not in shown


# -- the warning -----------------------------------------------------------------------------


@pytest.mark.parametrize("switch", ["off", "setting", "variable"])
def test_the_warning_names_each_call_site_once(make, monkeypatch, caplog, switch):
    monkeypatch.setattr(usage_warnings, "_reported", set())
    monkeypatch.setenv("TASKMQ_WARN_CELERY_CALLS", "1" if switch == "variable" else "")
    app = make(taskmq_warn_celery_calls=switch == "setting", task_always_eager=True)
    task = app.task(bind=True)(lambda self: self.request.retries)
    line = inspect.currentframe().f_lineno
    with caplog.at_level(logging.WARNING):
        for _ in range(2):
            task.apply_async()
            task.delay().get()
    expected = [
        f"{__file__}:{line + 3}: task.apply_async is Celery's form; the native one is "
        "task.submit(*args, eta=..., queue=...)",
        f"{__file__}:{line - 1}: request.retries is Celery's form; the native one is "
        "ctx.attempt, which starts at 1",
    ]
    assert caplog.messages == ([] if switch == "off" else expected)


def test_a_signature_is_a_step_of_a_workflow(make):
    add = make(task_always_eager=True).task(name="add")(plus)
    result = compat.celery_result(chain(add.si(1, 2), add.s(4).set(task_id="last")).submit())
    assert (result.id, result.get()) == ("last", 7)
    with pytest.raises(ConfigError, match="has no parent"):
        _ = result.parent
    with pytest.raises(ConfigError, match="link_error= is not supported"):
        chain(add.s(1).set(link_error=add.s()))


def test_a_task_has_celerys_methods_before_the_app_exists(make):
    @compat.task(bind=True, retry=compat.celery_retry())
    def pay(self, amount):
        if amount < 0:
            raise self.retry(exc=ValueError("negative"))
        return amount

    send = pay.apply_async
    assert pay.s(3).apply().get() == 3
    with pytest.raises(ValueError, match="negative"):
        pay(-1)
    with pytest.raises(ConfigError, match="no broker"):
        pay.delay(1)
    pay.app.close()
    app = make()
    assert app.result(send((1,)).id).record.state is JobState.QUEUED


def test_an_app_that_is_made_current_again_gives_shared_tasks_its_own_base(make):
    def base(label):
        return type("Base", (Task,), {"label": label})

    first = make(task_cls=base("first"))
    shared = compat.task(name="shared")(lambda: None)
    make(task_cls=base("second"))
    assert shared.label == "second"
    first.set_current()
    assert (shared.app, shared.label) == (first, "first")


@pytest.mark.parametrize(
    ("broker", "given", "native"),
    [("redis://db", 3, -3), ("redis://db", 0, 0), ("memory://", 20, 9)],
)
def test_a_tasks_celery_priority_follows_the_broker_that_is_set_later(make, broker, given, native):
    app = make(task_default_priority=5)
    task = app.task(name="add", celery={"priority": given})(plus)
    app.conf.broker_url = broker
    app._runtime.front_end.refresh_settings()
    assert task.policy.priority == native
    assert app.routing.apply(task.call(1, 2)).with_.priority is None
