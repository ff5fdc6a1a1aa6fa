"""The death of a supervised part reaches the workers of its process."""

import ast
import os
from pathlib import Path

import pytest

from taskmq.base.threads.supervision import (
    SupervisedThread,
    check_watched,
    supervised,
    supervising,
    watch,
)

pytestmark = pytest.mark.unit

TOP = Path(__file__).parents[3]
UNSUPERVISED = {
    # Each ends after one call, or passes its error to a caller.
    "taskmq/cli/probe.py",
    "taskmq/cli/worker_process.py",
    "taskmq/base/drivers/async_bridge.py",
    "taskmq/base/threads/bounded_waits.py",
    "taskmq/transports/_credentials.py",
    "taskmq/transports/postgres/pool.py",
    "taskmq/transports/redis/lists/forwarder.py",
    # It is the worker's own thread.
    "taskmq/integrations/fastapi/in_process_worker.py",
}


def run(target):
    thread = SupervisedThread(target, "taskmq-test")
    thread.start()
    thread.join()


def test_only_an_exception_is_a_failure():
    failures = []
    with supervising(failures.append):
        run(lambda: None)
        run(lambda: 1 / 0)
    (failure,) = failures
    assert isinstance(failure.__cause__, ZeroDivisionError)
    assert "its thread taskmq-test" in str(failure)


def test_without_a_worker_the_exception_is_raised():
    with pytest.raises(ZeroDivisionError), supervised("a part"):
        _ = 1 / 0


def test_a_watched_part_is_reported_once_unless_it_was_stopped():
    failures = []
    with supervising(failures.append):
        watch("the dead one", lambda: False)
        watch("the stopped one", lambda: False)()
        unwatch = watch("the live one", lambda: True)
        check_watched()
        check_watched()
        unwatch()
    (failure,) = failures
    assert "the dead one" in str(failure)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_fork_does_not_report_to_the_workers_of_its_parent():
    with supervising(lambda failure: os._exit(1)):
        if not (pid := os.fork()):
            try:
                with supervised("a part"):
                    raise RuntimeError
            finally:
                os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0


def test_the_engine_and_the_wire_start_no_other_plain_threads():
    found = {
        path.relative_to(root).as_posix()
        for root, package in (
            (TOP / "taskmq_core/src", "taskmq"),
            (TOP / "taskmq_celery/src", "taskmq_celery"),
        )
        for path in (root / package).rglob("*.py")
        if not {"testing", "web"} & set(path.relative_to(root).parts)
        if "Thread(" in (source := path.read_text())
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) in ("Thread", "threading.Thread")
    }
    assert found == UNSUPERVISED
