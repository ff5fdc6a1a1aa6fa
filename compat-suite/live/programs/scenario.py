"""What every add-on goes through: success, failure, retry, a chain and a warm shutdown."""

import json
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import common

from celery import Celery

NAMES = ("succeeds", "fails", "retries", "first", "second", "last", "slow")
WORKER_LOG = Path("worker.log")
RELEASE = Path("release")
# Values that change from run to run, and what replaces them.
VARIABLE = {
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "<id>",
    rf"gen\d+@{re.escape(socket.gethostname())}": "<process>",
    r"127\.0\.0\.1:\d+": "<server>",
    r"0x[0-9a-f]{6,}": "<address>",
}


def celery_app(**settings):
    app = Celery("site", **common.URLS)
    app.conf.update(settings)
    return app


def work(task, number):
    """The body of every task. The task's name selects the outcome."""
    announce(task.name, task.request.id)
    if task.name == "fails":
        raise ValueError("bad number")
    if task.name == "retries" and not task.request.retries:
        raise task.retry(exc=KeyError("not yet"), countdown=0)
    if task.name == "slow":
        common.until(RELEASE.exists)
    return number + 1


def announce(name, task_id):
    temporary = Path(f"{name}.tmp")
    temporary.write_text(task_id)
    temporary.rename(f"{name}.started")


def started(name):
    """Wait until a task has started; returns its id."""
    marker = Path(f"{name}.started")
    common.until(marker.exists)
    return marker.read_text()


def define_tasks(app, before=lambda task: None, **options):
    def define(name):
        def body(self, number):
            before(self)
            return work(self, number)

        body.__name__ = name
        app.task(name=name, bind=True, **options)(body)

    for name in NAMES:
        define(name)


def start_worker(*options, launcher=()):
    program = [sys.executable, "-m", "celery", "-A", os.environ["PROGRAM"]]
    arguments = ["worker", "-c1", "-n", "w@live", "--without-mingle", "--without-gossip", *options]
    with WORKER_LOG.open("w") as log:
        return subprocess.Popen(
            [*launcher, *program, *arguments],
            stdout=log,
            stderr=subprocess.STDOUT,
            env={**os.environ, "PYTHONUNBUFFERED": "1"},
        )


def delay(signature):
    return signature.delay()


def run(app, worker=None, send=delay, while_busy=lambda: None):
    """Run the scenario and stop the worker. `while_busy` is called before the worker's SIGTERM."""
    worker = worker or start_worker()
    tasks = app.tasks
    signatures = {name: tasks[name].s(1) for name in ("succeeds", "fails", "retries")}
    signatures["chain"] = tasks["first"].s(1) | tasks["second"].s() | tasks["last"].s()
    results = {name: outcome(send(signature)) for name, signature in signatures.items()}
    slow = send(tasks["slow"].s(1))
    started("slow")
    seen = {"while busy": while_busy(), **shut_down(worker)}
    return {**seen, "results": {**results, "slow": outcome(slow)}}


def shut_down(worker):
    """Send SIGTERM, and let the slow task finish once the worker has received it."""
    worker.terminate()
    common.until(lambda: "Warm shutdown" in WORKER_LOG.read_text())
    RELEASE.touch()
    status = worker.wait(common.TIMEOUT)
    # Celery logs an exception in an add-on's signal receiver, and goes on.
    errors = re.findall(r"Signal handler .* raised: (.*)", WORKER_LOG.read_text())
    return {"exit status": status, "receiver errors": errors}


def outcome(result):
    return repr(result.get(common.TIMEOUT, propagate=False))


def terminate_one(app):
    """Revoke the slow task while it runs; returns its result."""
    result = app.tasks["slow"].delay(0)
    started("slow")
    Path("slow.started").unlink()
    result.revoke(terminate=True)
    common.until(lambda: result.state == "REVOKED")
    return result


def normalized(value):
    """Replace ids, ports and process names in JSON data."""
    text = json.dumps(value, default=repr)
    for pattern, replacement in VARIABLE.items():
        text = re.sub(pattern, replacement, text)
    return json.loads(text)


def in_order(values):
    return sorted(normalized(list(values)), key=lambda value: json.dumps(value, sort_keys=True))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]
