"""The end of a child process: libraries send there what they have collected."""

from __future__ import annotations

import os
import sys
from typing import Any

import pytest

from celery.concurrency import prefork

pytestmark = pytest.mark.integration


@pytest.fixture
def told(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """What is called, in order."""
    seen: list[Any] = []
    monkeypatch.setattr(prefork, "process_destructor", lambda *args: seen.append(args))
    return seen


def test_library_hooks_run_between_billiards_loop_and_its_exit(
    told: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    from billiard.pool import Worker

    def after(method: str) -> None:
        original = getattr(Worker, method)

        def patched(self: Any, *args: Any, **kwargs: Any) -> Any:
            told.append(method)
            try:
                return original(self, *args, **kwargs)
            finally:
                told.append(f"{method} is over")

        monkeypatch.setattr(Worker, method, patched)

    after("workloop")
    after("_do_exit")
    prefork.end_child(0)
    assert told == [
        "workloop",
        "workloop is over",
        "_do_exit",
        (os.getpid(), 0),
        "_do_exit is over",
    ]


def test_a_child_whose_process_never_saw_billiards_pool_does_not_import_it(
    told: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delitem(sys.modules, "billiard.pool", raising=False)
    prefork.end_child(3)
    assert told == [(os.getpid(), 3)]
    assert "billiard.pool" not in sys.modules


def test_a_real_child_runs_the_exit_hooks(program: Any) -> None:
    program.add_to_tasks("""
        import os
        from billiard.pool import Worker
        from celery.concurrency import prefork

        def mark(owner, name):
            original = getattr(owner, name)
            def patched(*args, **kwargs):
                try:
                    return original(*args, **kwargs)
                finally:
                    open(f"{name}-{os.getpid()}", "w").close()
            setattr(owner, name, patched)

        mark(Worker, "workloop")
        mark(Worker, "_do_exit")
        mark(prefork, "process_initializer")

        @app.task
        def pid():
            return os.getpid()
    """)
    worker = program.ready_worker("-c", "1")
    child = program.ask("import json; from proj import pid; print(pid.delay().get(timeout=15))")
    assert worker.stop() == 0
    for name in ("process_initializer", "workloop", "_do_exit"):
        assert (program.folder / f"{name}-{child}").exists()


def test_a_dead_child_is_reported_as_in_celery(program: Any) -> None:
    program.add_to_tasks("""
        import os

        @app.task(acks_late=False)
        def leave():
            os._exit(7)
    """)
    worker = program.ready_worker("-c", "1")
    sent = program.celery("-A", "proj", "call", "proj.leave").stdout.strip()
    told = f"Worker exited prematurely: exitcode 7 Job: {sent}."
    worker.wait_for(rf"Task handler raised error: WorkerLostError\('{told}'\)")


def test_a_task_that_exits_has_failed_and_its_child_ends(program: Any) -> None:
    program.add_to_tasks("""
        import os, sys

        @app.task
        def leave():
            sys.exit(3)

        @app.task
        def pid():
            return os.getpid()
    """)
    worker = program.ready_worker("-c", "1")
    before, failed, after = program.ask("""
        import json; from proj import leave, pid
        before, left = pid.delay().get(timeout=15), leave.delay()
        error = left.get(timeout=15, propagate=False)
        print(json.dumps([before, repr(error), pid.delay().get(timeout=15)]))
    """)
    assert failed.startswith("WorkerLostError('Worker exited prematurely: exitcode 3 Job: ")
    assert before != after
    assert worker.stop() == 0


def test_a_child_flushes_agents_and_waits_for_a_sending_thread(program: Any) -> None:
    program.write("def flush(): raise OSError('no route')", "sentry_sdk.py")
    program.write(
        """
        import threading, types
        flushed = threading.Event()
        tracer = types.SimpleNamespace(flush=flushed.set)
        """,
        "ddtrace.py",
    )
    program.add_to_tasks("""
        import ddtrace, sentry_sdk, threading
        from celery.signals import worker_process_init
        from taskmq.pools.processes import exit_flush

        exit_flush.GRACE_PERIOD = 600  # so that a busy machine cannot use it up

        class Sender(threading.Thread):
            def run(self):
                self.joined.wait()
                print(f"sent after the flush: {ddtrace.flushed.is_set()}", flush=True)

            def join(self, timeout):
                self.joined.set()
                super().join(timeout)

        @worker_process_init.connect
        def start_sender(**_):
            Sender.joined = threading.Event()
            Sender(daemon=True).start()
    """)
    worker = program.ready_worker("-c", "1", "-E")
    program.ask("from proj import add; print(add.delay(1, 2).get(timeout=50))")
    assert worker.stop() == 0
    assert "could not flush sentry_sdk" in worker.output
    assert "sent after the flush: True" in worker.output


def test_a_thread_that_never_ends_does_not_keep_a_child(program: Any) -> None:
    program.add_to_tasks("""
        import threading

        @app.task
        def leave_thread():
            threading.Thread(target=threading.Event().wait).start()
    """)
    worker = program.ready_worker("-c", "1")
    program.ask("from proj import leave_thread; leave_thread.delay().get(timeout=50); print(0)")
    assert worker.stop() == 0
