"""The django.tasks backend, with a worker in this process."""

import asyncio
import subprocess
import sys
import time
from datetime import timedelta
from decimal import Decimal

import django
import pytest
from django.core.management import call_command
from django.db import transaction
from django.tasks import TaskResultStatus, default_task_backend, signals, task, task_backends
from django.tasks.exceptions import (
    InvalidTask,
    InvalidTaskBackend,
    TaskResultDoesNotExist,
    TaskResultMismatch,
)
from django.test import override_settings
from django.utils import timezone
from django.utils.safestring import mark_safe
from shop import framework_tasks as tasks
from shop.models import Order

from taskmq import Retry
from taskmq.errors import JobRevoked, SoftTimeLimit, UnstorableResult, WorkerLost
from taskmq.integrations.django import app
from taskmq.integrations.django.task_results import StoredError
from taskmq.integrations.django.tasks_backend import TaskmqBackend, job_priority
from taskmq.testing import worker_for


def finish(result, pool="solo"):
    with worker_for(app, pool=pool, concurrency=1) as worker:
        deadline = time.monotonic() + 60
        while not result.is_finished:
            assert time.monotonic() < deadline
            worker.run_until_idle()
            result.refresh()
    return result


@pytest.fixture
def received():
    """Each signal's name and status. The receiver uses the ORM, as real ones do."""
    seen = []
    names = {getattr(signals, f"task_{name}"): name for name in ("enqueued", "started", "finished")}

    def receiver(signal, sender, task_result, **_):
        Order.objects.count()
        assert sender is type(task_backends["default"])
        seen.append((names[signal], task_result.status))

    for signal in names:
        signal.connect(receiver)
    return seen, receiver  # Django drops the receiver with its last reference.


def test_a_result_from_enqueue_to_success():
    result = tasks.add.using(priority=37, queue_name="emails").enqueue(1, b=2)
    assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
    assert tasks.add.get_result(result.id).kwargs == {"b": 2}
    finish(result)
    assert (result.status, result.return_value, result.attempts) == ("SUCCESSFUL", 3, 1)
    assert result.enqueued_at <= result.started_at == result.last_attempted_at
    assert result.started_at <= result.finished_at <= timezone.now()
    stored = default_task_backend.get_result(result.id)
    assert (stored.args, stored.kwargs, stored.backend) == ([1], {"b": 2}, "default")
    assert stored.task == tasks.add.using(priority=37, queue_name="emails")


def test_values_make_a_json_round_trip():
    result = finish(tasks.extend.enqueue(("first",)))
    assert result.return_value == {"1": ["first", "added"]}
    assert tasks.extend.get_result(result.id).args == [["first"]]
    with pytest.raises(TypeError):
        tasks.add.enqueue(timezone.now(), 1)
    result = finish(tasks.unencodable.enqueue())
    assert result.status == "SUCCESSFUL"
    with pytest.raises(UnstorableResult, match="cannot encode"):
        _ = result.return_value


def test_dict_keys_become_text_as_in_the_json_module():
    keys = {True: 1, None: [{False: 2, 3: 3, 0.5: 4, b"bytes": 5, mark_safe("safe"): 6}]}
    expected = {"true": 1, "null": [{"false": 2, "3": 3, "0.5": 4, "bytes": 5, "safe": 6}]}
    result = finish(tasks.add.enqueue([keys], b=[{None: 1}]))
    assert result.return_value == [expected, {"null": 1}]
    assert finish(tasks.tally.enqueue([True, None, True])).return_value == {"true": 2, "null": 1}


def test_a_failure_has_its_class_and_traceback(caplog):
    result = finish(tasks.fail.enqueue())
    (error,) = result.errors
    assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, ValueError)
    assert 'raise ValueError("no stock")' in error.traceback
    assert result.finished_at is not None
    logged = [each for each in caplog.records if each.name == "django.tasks" and each.exc_info]
    assert [each.exc_info[0] for each in logged] == [ValueError]


@pytest.mark.parametrize(
    ("succeeds_at", "status", "errors"), [(3, "SUCCESSFUL", 2), (4, "FAILED", 3)]
)
def test_retries_count_as_attempts(received, succeeds_at, status, errors):
    result = finish(tasks.flaky.enqueue(succeeds_at))
    assert (result.status, result.attempts, result.backend) == (status, 3, "retrying")
    assert [each.exception_class for each in result.errors] == [KeyError] * errors
    assert all(result.worker_ids)
    assert result.started_at < result.last_attempted_at
    assert [name for name, _ in received[0]] == ["enqueued", *["started"] * 3, "finished"]


def test_the_context():
    result = finish(tasks.describe.using(priority=-3).enqueue("x"))
    assert result.return_value == [1, result.id, "RUNNING", ["x"], -3, "x"]


def test_priorities_decide_the_order():
    priorities = [0, -100, 2, 50, -1, 100, 1, 10, -10]
    results = [tasks.record.using(priority=each).enqueue(each) for each in priorities]
    finish(results[0])
    assert tasks.ran == sorted(priorities, reverse=True)
    levels = [job_priority(each) for each in range(-100, 101)]
    assert (levels, set(levels)) == (sorted(levels), set(range(-9, 10)))


@pytest.mark.parametrize("is_relative", [False, True])
def test_a_deferred_task_does_not_start_early(is_relative):
    delay = timedelta(seconds=0.3)
    due = timezone.now() + delay
    result = finish(tasks.add.using(run_after=delay if is_relative else due).enqueue(1, 1))
    assert result.started_at >= due - timedelta(milliseconds=1)
    assert tasks.add.get_result(result.id).task.run_after >= due


@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio"])
def test_async_tasks_and_their_signals(received, pool):
    result = finish(asyncio.run(tasks.create_order.aenqueue()), pool)
    assert asyncio.run(tasks.create_order.aget_result(result.id)).return_value == 1
    assert Order.objects.filter(status=result.id).exists()
    expected = [("enqueued", "READY"), ("started", "RUNNING"), ("finished", "SUCCESSFUL")]
    assert received[0] == expected


def test_a_timeout_is_a_failure_with_its_signal(received):
    assert finish(tasks.hang.enqueue(), "threads").errors[-1].exception_class is SoftTimeLimit
    assert received[0][-1] == ("finished", "FAILED")


def test_a_rolled_back_task_is_neither_stored_nor_announced(received):
    with transaction.atomic():
        result = tasks.add.enqueue(1, 2)
        transaction.set_rollback(True)
    with pytest.raises(TaskResultDoesNotExist):
        result.refresh()
    assert received[0] == []


def test_a_revoked_task_has_failed():
    result = tasks.add.enqueue(1, 2)
    app.result(result.id).revoke()
    result.refresh()
    assert (result.status, result.errors[0].exception_class) == ("FAILED", JobRevoked)


@pytest.mark.parametrize("result_id", ["missing", "", "a\0b", None, 7])
def test_an_unknown_id(result_id):
    with pytest.raises(TaskResultDoesNotExist):
        default_task_backend.get_result(result_id)


def test_the_result_of_another_task():
    with pytest.raises(TaskResultMismatch):
        tasks.fail.get_result(finish(tasks.add.enqueue(1, 2)).id)


def test_stored_names_are_never_imported():
    job = app.call("this.s").submit()
    finish(tasks.add.enqueue(1, 2))
    with pytest.raises(TaskResultDoesNotExist, match="INCLUDE"):
        default_task_backend.get_result(job.id)
    job.revoke()
    stand_in = StoredError(exception_class_path="this.Error", traceback="").exception_class
    assert (stand_in.__module__, stand_in.__name__) == ("this", "Error")
    assert "this" not in sys.modules


def test_a_job_that_was_submitted_by_name():
    job = app.call("shop.framework_tasks.add", 2, 3).submit()
    assert finish(tasks.add.get_result(job.id)).return_value == 5


def test_child_processes_run_moved_and_async_tasks_and_report_a_crash():
    results = [
        tasks.elsewhere.using(backend="default", queue_name="emails").enqueue(),
        tasks.create_order.enqueue(),
    ]
    crashed = tasks.crash.enqueue()
    options = ["--until-idle", "--pool=processes", "--start-method=spawn", "--concurrency=1"]
    subprocess.run([sys.executable, "manage.py", "taskmq", "worker", *options], check=True)
    for result in (*results, crashed):
        result.refresh()
    assert (crashed.status, crashed.errors[0].exception_class) == ("FAILED", WorkerLost)
    assert [each.return_value for each in results] == ["moved", 1]


def twice():
    raise KeyError


@pytest.mark.skipif(django.VERSION < (6, 1), reason="@task takes no further arguments")
def test_a_task_can_have_its_own_retry_policy():
    result = finish(task(retry=Retry(max_attempts=2, base=0.01))(twice).enqueue())
    assert (result.status, result.attempts) == (TaskResultStatus.FAILED, 2)


def test_bad_queues_and_options_are_refused():
    with pytest.raises(InvalidTask):
        tasks.add.using(queue_name="undeclared")
    backend = {"BACKEND": "taskmq.integrations.django.TaskmqBackend", "OPTIONS": {"TIMEOT": 1}}
    with override_settings(TASKS={"default": backend}):  # noqa: SIM117
        with pytest.raises(InvalidTaskBackend, match="did you mean 'TIMEOUT'"):
            task_backends["default"]


def test_a_step_returns_the_result_of_an_enqueue_in_every_run():
    result = finish(tasks.enqueue_once.enqueue("step"))
    result_id, args, priority = result.return_value
    assert result.attempts == 1  # a suspension is no attempt
    finish(tasks.record.get_result(result_id))
    assert (args, priority, tasks.ran.count("step")) == (["step"], 5, 1)


@pytest.mark.parametrize("user", ["ann", "unknown"])
def test_positional_arguments_have_the_names_of_the_function(user, caplog, capsys):
    result = tasks.log_in.enqueue(user, "plum-tree-88")
    found = app.jobs(task=tasks.log_in.module_path, arguments={"user": user})
    assert [job.id for job in found] == [result.id]
    call_command("taskmq", "inspect", finish(result).id)
    shown = capsys.readouterr().out + caplog.text
    assert user in shown
    assert "plum-tree-88" not in shown


@pytest.mark.parametrize(
    "option",
    ["ORDERED", "CONCURRENCY_KEY", "RATE_LIMIT", "FAIR_KEY", "UNIQUE", "DEBOUNCE", "DEDUP"],
)
def test_rules_with_keys_are_refused(option):
    with pytest.raises(InvalidTaskBackend, match=option):
        TaskmqBackend("keyed", {"OPTIONS": {option: "{a}"}})
    with pytest.raises(TypeError, match=option.lower()):
        task(**{option.lower(): "{a}"})(tasks.add.func)


def test_a_decimal_is_refused():
    with pytest.raises(TypeError, match="Decimal"):
        tasks.add.enqueue(Decimal("19.90"), 1)


def test_a_queues_rate_holds():
    slow = tasks.add.using(queue_name="slow")
    first, second = (slow.enqueue(n, 1) for n in range(2))
    finish(first)
    with worker_for(app, pool="solo") as worker:
        worker.run_until_idle()
    assert slow.get_result(second.id).status == TaskResultStatus.READY
    app.result(second.id).revoke()
