"""Celery's view of a native job."""

from datetime import datetime, timezone
from decimal import Decimal
from unittest import mock
from uuid import UUID

import pytest

from taskmq import App, Config, ResultTimeout, Retry, compat, current_task
from taskmq.compat.exceptions import rebuild
from taskmq.jobs.failures import describe
from taskmq.records import Failure

pytestmark = pytest.mark.unit


@pytest.mark.parametrize(("track", "first"), [(False, "PENDING"), (True, "STARTED")])
def test_a_running_job_has_celery_states(track, first):
    app, seen = App(Config(eager=True)), []

    @app.task(retry=Retry(max_attempts=2))
    def work():
        ctx = current_task()
        view = compat.celery_result(app.result(ctx.id), track_started=track)
        seen.append(view.state)
        ctx.progress("HALF", {"attempt": ctx.attempt})
        seen.append((view.state, view.info))
        raise ValueError("v")

    view = compat.celery_result(work.delay())
    again = "STARTED" if track else "RETRY"
    assert seen == [first, ("HALF", {"attempt": 1}), again, ("HALF", {"attempt": 2})]
    assert (view.state, repr(view.result)) == ("FAILURE", "ValueError('v')")
    assert "ValueError: v" in view.traceback


def test_unknown_expired_and_unstored_results_behave_as_in_celery():
    app = App(Config(eager=True))
    work = app.task(name="work", store_result=False)(lambda: 1)
    assert compat.celery_result(work.delay()).get() is None
    assert compat.celery_result(work.submit(expires=-1)).state == "REVOKED"
    with pytest.raises(ResultTimeout):
        compat.celery_result(app.result("unknown")).get(timeout=0.001)


def test_a_mock_is_not_wrapped():
    handle = mock.Mock()
    assert compat.celery_result(handle) is handle


@pytest.mark.parametrize("name", ["nowhere.Missing", "builtins.print", "builtins.SystemExit"])
def test_only_imported_exception_classes_are_called(name):
    error = rebuild(Failure(type=name, message="text", traceback="", args=("<object>",)))
    assert (type(error).__bases__, type(error).__name__) == ((Exception,), name.split(".")[1])
    assert str(error) == "text"


def test_an_exceptions_arguments_keep_the_types_that_celery_keeps():
    when = datetime(2030, 1, 2, tzinfo=timezone.utc)
    kept = (UUID(int=5), Decimal("1.10"), when, when.date(), when.time(), {"a": [1]})
    assert rebuild(describe(KeyError(*kept, range(3)))).args == (*kept, "range(0, 3)")
    assert rebuild(describe(ValueError("x" * 5000))).args == ("x" * 5000,)


def test_a_job_without_attempts_left_fails_under_celerys_name():
    app = App(Config(eager=True))

    @app.task(retry=Retry(max_attempts=1))
    def work():
        raise current_task().retry()

    view = compat.celery_result(work.delay())
    assert type(view.result).__name__ == "MaxRetriesExceededError"
    assert str(view.result) == f"Can't retry {work.name}[{view.id}]"


def test_a_chain_has_the_error_and_traceback_of_its_failed_step():
    app = App(Config(eager=True))
    invert = app.task(name="invert")(lambda number: 1 / number)
    steps = compat.celery_chain(invert.call(0), invert.partial(), invert.partial())
    view = compat.celery_result(steps.submit())
    assert (view.state, type(view.result)) == ("FAILURE", ZeroDivisionError)
    assert "1 / number" in view.traceback


def test_typed_values_keep_text_that_utf8_cannot_hold():
    app, value = App(Config(eager=True, serializer="typed")), {"names": ["\udc80", "\xe9"]}
    assert app.task(name="echo")(lambda value: value).delay(value).get() == value
