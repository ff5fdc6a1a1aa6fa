"""Tasks in an application's own pool class, also when that class misbehaves."""

import threading

import pytest

from celery.concurrency import custom, prefork, solo, thread

REQUEST = {"task": "add", "time_limit": None, "soft_time_limit": None}
ANSWER = 3, None, 0.1, "3"
BASES = pytest.mark.parametrize("base", [solo.TaskPool, thread.TaskPool])


def run(pool_class, trace):
    pool = pool_class(1)
    try:
        return custom.pool_caller(pool)(trace, "id", [1, 2], {}, REQUEST)
    finally:
        pool.stop()


def fail(*_):
    raise KeyError("broken")


def test_pool_with_its_own_thread_is_waited_for():
    class Pool(solo.TaskPool):
        def apply_async(self, target, args, callback, **_):
            threading.Thread(target=lambda: callback(target(*args))).start()

    assert run(Pool, lambda *_: ANSWER) == ANSWER


@BASES
@pytest.mark.parametrize("error", [KeyError, SystemExit])
def test_error_of_the_tracer_reaches_the_worker(base, error):
    class Pool(base):
        apply_async = base.apply_async

    def trace(*_):
        raise error

    with pytest.raises(error):
        run(Pool, trace)


@BASES
@pytest.mark.parametrize(
    ("replacement", "message"), [(fail, "broken"), (lambda *_: None, "Pool did not run task id")]
)
def test_pool_that_does_not_run_the_task_fails_it(base, replacement, message):
    class Pool(base):
        def apply_async(self, target, **options):
            return super().apply_async(replacement, **options)

    with pytest.raises((KeyError, RuntimeError), match=message):
        run(Pool, lambda *_: ANSWER)


def test_only_a_bypassed_override_is_reported(caplog):
    class Plain(thread.TaskPool):
        pass

    class Forking(prefork.TaskPool):
        on_apply = fail

    assert [custom.pool_caller(each(1)) for each in (Plain, Forking)] == [None, None]
    assert [record.getMessage().partition(":")[0] for record in caplog.records] == ["Pool Forking"]
