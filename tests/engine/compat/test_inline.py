"""`celery_apply` runs a call in this thread, without the app's store."""

import pytest

from taskmq import App, Config, Retry, current_task
from taskmq.compat import celery_apply


@pytest.fixture
def app():
    with App(Config(transport="memory://")) as made:
        yield made


def test_values_are_not_serialized_and_the_store_is_not_opened(app):
    app._runtime.deny_transport("no store here")
    echo = app.task(name="echo")(lambda value, *, other: (value, other, current_task().id))
    thing = object()
    result = celery_apply(echo.call(thing, other=thing))
    assert result.get() == (thing, thing, result.id)
    assert (result.state, result.successful()) == ("SUCCESS", True)


def test_retries_run_without_delay_and_the_last_exception_is_kept(app):
    @app.task(retry=Retry(max_attempts=3, base=3600))
    def bad():
        raise KeyError(current_task().attempt)

    result = celery_apply(bad.call())
    assert (result.state, result.result.args) == ("FAILURE", (3,))
    assert "KeyError" in result.traceback
    with pytest.raises(KeyError):
        result.get()
    with pytest.raises(KeyError):
        celery_apply(bad.call(), throw=True)


def test_throw_defaults_to_eager_propagates():
    with App(Config(eager=True, eager_propagates=True)) as app:
        bad = app.task(name="bad")(lambda: 1 / 0)
        assert celery_apply(bad.call(), throw=False).failed()
        with pytest.raises(ZeroDivisionError):
            celery_apply(bad.call())
        assert app.task(name="good")(lambda: 1).delay().get() == 1


def test_jobs_that_the_task_submits_go_to_the_store(app):
    later = app.task(name="later")(lambda: None)
    celery_apply(app.task(name="first")(lambda: later.delay()).call(), throw=True)
    assert app.queue_length("default") == 1
