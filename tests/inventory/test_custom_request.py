"""The hooks of ``Task.Request`` run in the main process, on one object for each run."""

import pytest

CODE = """
import threading
from celery.worker.request import Request

class Unpickleable(Exception):
    def __init__(self, text, lock):
        super().__init__(text)
        self.lock = lock

class Recording(Request):
    calls = ()

    def record(self, name):
        self.calls = [*self.calls, name]
        note(self.id, {"calls": self.calls, "pid": os.getpid(), "child": self.worker_pid})

    def on_accepted(self, *args):
        super().on_accepted(*args)
        self.record("accepted")

    def on_timeout(self, soft, timeout):
        self.record(f"timeout {soft} {timeout}")
        super().on_timeout(soft, timeout)

    def on_retry(self, info):
        self.record(f"retry {info.exception.exc!r}")
        super().on_retry(info)

    def on_failure(self, info, *args, **kwargs):
        self.record("failure")
        super().on_failure(info, *args, **kwargs)

@signals.task_received.connect
def received(request, **_):
    request.record("received")

@app.task(name="end", bind=True, Request=Recording, reject_on_worker_lost=False)
def end(self, code):
    note(self.request.id + " child", os.getpid())
    exec(code)
    return 7
"""
SLEEP = "time.sleep(60)"
CATCH = f"try: {SLEEP}\nexcept Exception: wait_at('gate')"
ENDINGS = {
    "success": ("pass", {}, []),
    "failure": ("1 / 0", {}, ["failure"]),
    "unpickleable": ("raise Unpickleable('text', threading.Lock())", {}, ["failure"]),
    "retry": ("self.retry(exc=KeyError(1), countdown=600)", {}, ["failure", "retry KeyError(1)"]),
    "exit": ("sys.exit(3)", {}, ["failure"]),
    "crash": ("os._exit(3)", {}, ["failure"]),
    "hard_limit": (SLEEP, {"time_limit": 1}, ["timeout False 1", "failure"]),
    "soft_limit": (CATCH, {"soft_time_limit": 1}, ["timeout True 1"]),  # while it still runs
}


@pytest.fixture(scope="module")
def running(deploy_for_module):
    site = deploy_for_module(CODE)
    return site, site.worker("-c", "3")


@pytest.mark.parametrize("ending", ENDINGS)
def test_hooks_run_in_the_main_process(running, ending):
    (site, worker), (code, options, hooks) = running, ENDINGS[ending]
    site.client(f"end.apply_async([{code!r}], task_id={ending!r}, **{options})")
    expected = ["received", "accepted", *hooks]
    seen = site.notes(ending, len(expected))
    last = max(seen, key=lambda note: len(note["calls"]))
    assert sorted(last["calls"][: len(expected)]) == sorted(expected)
    assert {note["pid"] for note in seen} == {worker.pid}
    assert [last["child"]] == site.notes(f"{ending} child", 1)


def test_a_task_with_a_custom_request_is_counted_once(deploy):
    site = deploy(CODE)
    site.worker()
    site.client("end.apply_async(['pass'], task_id='one').get()")
    site.notes("one", 2)
    stats = "app.control.inspect(['w@test'], timeout=30).stats()['w@test']['total']"
    assert site.client(stats) == {"end": 1}
