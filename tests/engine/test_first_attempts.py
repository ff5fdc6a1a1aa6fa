"""What a new user writes does what was meant, or raises with what to write instead."""

import datetime
import queue
import time
from zoneinfo import ZoneInfo

import pytest

from taskmq import App, Config, ConfigError, Middleware, Retry, Task
from taskmq.errors import EncodeError
from taskmq.hooks import WorkerHook
from taskmq.jobs.limits import Rate
from taskmq.testing import worker_for
from taskmq.workflow import chain


@pytest.fixture
def app():
    with App(transport="memory://") as made:
        yield made


def test_an_app_takes_the_url_of_its_store(tmp_path):
    with App(Config(concurrency=3), transport=f"sqlite:///{tmp_path}/jobs.db") as app:
        assert app.task(name="t")(lambda: None).delay().record is not None
        assert (app.config.concurrency, (tmp_path / "jobs.db").exists()) == (3, True)
    with pytest.raises(TypeError, match=r"App\(Config\(concurrency="):
        App(concurrency=3)


def test_spellings_with_one_meaning_are_accepted(app):
    assert Retry(retry_on=OSError, give_up_on=[KeyError]) == Retry(
        retry_on=(OSError,), give_up_on=(KeyError,)
    )
    assert app.task(name="t", retry=True)(lambda: None).policy.retry == Retry()
    for text in ("100/minute", "100/min", "100 per minute"):
        assert Rate.parse(text) == Rate.parse("100/m")


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"retry": 3}, r"retry=Retry\(max_attempts=4\)"),
        ({"retries": 3}, r"retry=Retry\(max_attempts=N\)"),
        ({"retry_on": OSError}, r"retry=Retry\(retry_on="),
        ({"rate_limit": "100/month"}, "100/m"),
        ({"unique": "shop"}, r"unique='\{shop\}'"),
        ({"dedup": "rebuild"}, r"dedup='\{shop\}'"),
        ({"concurrency_key": "shop"}, r"concurrency_key='\{shop\}'"),
        ({"on_failure": lambda error: None}, r"on_failure\(self, ctx, error\)"),
    ],
)
def test_a_wrong_option_says_what_to_write(app, options, advice):
    with pytest.raises(ConfigError, match=advice):
        app.task(name="t", **options)(lambda shop: None)


def test_a_constant_key_is_accepted_where_it_is_meant(app):
    app.task(name="a", unique="rebuild")(lambda: None)
    app.task(name="b", concurrency_key="printer")(lambda page: None)
    task = app.task(name="c", unique="{{all}}")(lambda page: None)
    assert task.delay(1).id == task.delay(2).id


@pytest.mark.parametrize(
    ("spelling", "advice"),
    [
        (lambda task: task.send(), r"task\.delay"),
        (lambda task: task.enqueue(), r"task\.delay"),
        (lambda task: task.delay().cancel(), r"revoke\(\)"),
        (lambda task: chain(task.call(), task.call()).delay(), r"submit\(\)"),
    ],
)
def test_a_method_of_another_library_names_ours(app, spelling, advice):
    with pytest.raises(AttributeError, match=advice):
        spelling(app.task(name="t")(lambda: None))


@pytest.mark.parametrize("option", ["eta", "expires"])
@pytest.mark.parametrize("scale", [1, 1000])
def test_a_unix_time_in_place_of_seconds_is_refused(app, option, scale):
    with pytest.raises(ConfigError, match="looks like a Unix time"):
        app.task(name="t")(lambda: None).submit(**{option: time.time() * scale})


def test_an_option_that_could_be_an_argument_is_refused(app):
    task = app.task(name="t")(lambda url, headers=None: None)
    with pytest.raises(TypeError, match=r"\.delay\(headers="):
        task.submit("/", headers={"a": "b"})
    assert list(app.jobs()) == []


def test_hooks_with_a_wrong_signature_are_refused(app):
    class Celerys(Task):
        def run(self): ...
        def on_failure(self, exc, task_id, args, kwargs, einfo): ...

    class Timing(Middleware):
        def after_run(self, run): ...

    class Banner(WorkerHook):
        def on_ready(self): ...

    for add, advice in (
        (lambda: app.register(Celerys), r"on_failure\(self, ctx, error\)"),
        (lambda: app.add_middleware(Timing()), r"after_run\(self, run, state\)"),
        (lambda: app.add_hook(Banner()), r"on_ready\(self, worker\)"),
        (lambda: app.add_hook(Banner), "an instance"),
    ):
        with pytest.raises(ConfigError, match=advice):
            add()


@pytest.mark.parametrize("is_base", [False, True])
@pytest.mark.parametrize("is_first", [False, True])
def test_options_that_init_sets_take_effect(app, is_base, is_first):
    class Sync(Task):
        def __init__(self, *args, **kwargs):
            is_first or super().__init__(*args, **kwargs)
            self.queue, self.expires = "eu", "1h"
            is_first and super().__init__(*args, **kwargs)

    task = app.task(name="t", base=Sync)(lambda: None) if is_base else app.register(Sync)
    assert (task.delay().record.queue, task.policy.expires) == ("eu", 3600)


def test_an_attribute_that_cannot_be_the_option_is_refused(app):
    class Buffered(Task):
        def __init__(self):
            super().__init__()
            self.queue = queue.Queue()

    with pytest.raises(ConfigError, match="Rename an attribute"):
        app.register(Buffered)


def test_celerys_option_on_a_class_is_refused_unless_ours_is_set(app):
    with pytest.raises(ConfigError, match=r"max_retries has no effect.*max_attempts"):
        app.register(type("Sync", (Task,), {"max_retries": 5}))
    own = type("Own", (Task,), {"max_retries": 5, "retry": Retry(max_attempts=6)})
    assert app.register(own).policy.retry.max_attempts == 6


def test_a_helper_named_call_is_refused(app):
    class Phone(Task):
        def call(self, number): ...

    with pytest.raises(ConfigError, match="Rename it"):
        app.register(Phone)


@pytest.mark.parametrize("policy", [None, Retry(max_attempts=1)])
def test_calling_self_retry_fails_with_the_native_form(app, policy):
    job = app.task(name="t", bind=True, retry=policy)(lambda self: self.retry()).delay()
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert "current_task().retry(" in job.record.failure.message


def test_a_time_in_a_named_zone_is_refused(app):
    with pytest.raises(EncodeError, match="would lose its time zone"):
        app.task(name="t")(lambda at: None).delay(datetime.time(9, tzinfo=ZoneInfo("Asia/Tokyo")))
