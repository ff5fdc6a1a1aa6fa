"""End a task in every way, and note what each observer sees. A task's id names its ending."""

import os
import signal
import sys
import threading
from collections import defaultdict

import common

from celery import Celery, Task, signals
from celery.exceptions import Ignore, Reject
from celery.worker.request import Request

app = Celery(**common.URLS)
app.conf.update(result_extended=True, task_track_started=True, task_acks_late=False)
LIMIT = 3
"""Seconds. The limits include a child's first connection, and must end inside the task's body."""
OPTIONS = {
    "expiry": {"countdown": 1, "expires": 0.5},
    "revoke": {"countdown": LIMIT + 2},
    "soft_limit": {"soft_time_limit": LIMIT},
    "hard_limit": {"time_limit": LIMIT},
}
ERRORS = {"failure": KeyError("x"), "ignore": Ignore(), "reject": Reject("no", requeue=False)}


def noting(base, observer, id_of, *methods):
    """A subclass that notes each call of these methods."""

    def wrap(name):
        def method(self, *args, **kwargs):
            common.note(id_of(self, args), observer, name)
            return getattr(base, name)(self, *args, **kwargs)

        return method

    return type(base.__name__, (base,), {name: wrap(name) for name in methods})


HOOKS = "on_success", "on_failure", "on_retry"
# Celery never calls a custom Request.on_success.
NotingRequest = noting(
    Request, "request_hooks", lambda self, _: self.id, "on_accepted", "on_timeout", *HOOKS[1:]
)
NotingTask = noting(
    Task,
    "task_hooks",
    lambda _, args: next(each for each in args if isinstance(each, str) and each.islower()),
    "before_start",
    "after_return",
    *HOOKS,
)


def describe(name, fields):
    shown = ("state", "terminated", "expired", "requeue")
    words = [f"{key}={fields[key]}" for key in shown if key in fields]
    if fields.get("signum"):
        words.append(f"signum={int(fields['signum'])}")
    if error := fields.get("exception"):
        words.append((error if isinstance(error, str) else repr(error)).partition("(")[0])
    return " ".join([name, *words])


def on_signal(signal, sender, task_id=None, request=None, **fields):
    common.note(task_id or (request or sender.request).id, "signals", describe(signal.name, fields))


for kind in ("prerun", "postrun", "success", "failure", "retry", "revoked"):
    getattr(signals, f"task_{kind}").connect(on_signal)


@app.task(name="end", bind=True, base=NotingTask, Request=NotingRequest)
def end(self, how):
    if how in ERRORS:
        raise ERRORS[how]
    if how == "retry" and not self.request.retries:
        raise self.retry(countdown=0)
    if how == "exit":
        sys.exit(3)
    if how == "killed":
        common.until(lambda: [how, "events", "task-started"] in common.notes())
        os.kill(os.getpid(), signal.SIGKILL)
    if how in ("terminate", "soft_limit", "hard_limit"):
        threading.Event().wait()


@app.task
def errback(request, error, traceback, ending):
    common.note(ending, "errbacks", type(error).__name__)


def watch_events():
    def on_event(event):
        if event["type"] != "task-received":
            common.note(event.get("uuid", "worker"), "events", describe(event["type"], event))

    app.events.Receiver(app.connection_for_read(), handlers={"*": on_event}).capture()


def row_of(task_id):
    row = app.backend.get_task_meta(task_id)
    fields = [row.get(name) for name in ("name", "args", "worker", "retries", "queue")]
    return " ".join(map(str, [row["status"], type(row["result"]).__name__, *fields]))


def main():
    threading.Thread(target=watch_events, daemon=True).start()
    worker = common.start_worker("-E", "-c4")
    common.until(lambda: common.notes() and app.control.ping(limit=1))
    endings = [*OPTIONS, *ERRORS, "success", "retry", "exit", "killed", "terminate"]
    for how in endings:
        end.apply_async([how], task_id=how, link_error=errback.s(how), **OPTIONS.get(how, {}))
    app.control.revoke("revoke")
    endings.append(last := "failed_predecessor")
    (end.si("failure") | end.si("success").set(task_id=last)).on_error(errback.s(last)).delay()
    common.until(lambda: ["terminate", "events", "task-started"] in common.notes())
    app.control.revoke("terminate", terminate=True)
    common.until(lambda: all(app.AsyncResult(how).ready() for how in endings if how != "ignore"))
    common.until(lambda: ["revoke", "events"] in [each[:2] for each in common.notes()])
    common.stop(worker)
    common.until(lambda: ["worker", "events", "worker-offline"] in common.notes())
    seen = {how: defaultdict(list, row=row_of(how)) for how in endings}
    for task_id, observer, what in sorted(common.notes()):
        if task_id in seen:
            seen[task_id][observer].append(what)
    return seen
