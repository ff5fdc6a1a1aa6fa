"""flower's HTTP API: list workers, call, inspect and terminate tasks, control the pool."""

import contextlib
import os
import signal
import socket

import common
import requests

from celery import Celery

app = Celery(**common.URLS)
app.conf.worker_pool_restarts = True


@app.task(name="add")
def add(x, y):
    return x + y


@app.task(name="hang")
def hang():
    while True:  # any handled signal ends a pause
        signal.pause()


def main():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    os.environ["FLOWER_UNAUTHENTICATED_API"] = "true"
    common.start_worker("-E")
    common.start("flower", "--address=127.0.0.1", f"--port={port}")

    def api(method, path, **body):
        with contextlib.suppress(requests.ConnectionError):
            reply = requests.request(
                method, f"http://127.0.0.1:{port}/api/{path}", timeout=common.TIMEOUT, **body
            )
            return reply.json() if reply.ok else {}
        return {}

    def task_in(state, task_id):
        common.until(lambda: api("GET", f"task/info/{task_id}").get("state") == state)
        info = api("GET", f"task/info/{task_id}")
        return {name: info[name] for name in ("name", "args", "result", "state", "worker")}

    common.until(lambda: api("GET", "workers?status=1"))
    tasks = common.until(
        lambda: api("GET", "workers?refresh=1").get("w@live", {}).get("registered")
    )
    called = api("POST", "task/async-apply/add", json={"args": [1, 2]})["task-id"]
    hung = hang.delay()
    task_in("STARTED", hung.id)
    api("POST", f"task/revoke/{hung.id}?terminate=true")
    return {
        "registered": tasks,
        "called": task_in("SUCCESS", called),
        "terminated": task_in("REVOKED", hung.id),
        "stored": repr(hung.get(common.TIMEOUT, propagate=False)),
        "grow": api("POST", "worker/pool/grow/w@live"),
        "restart": api("POST", "worker/pool/restart/w@live"),
        "rate limit": api("POST", "task/rate-limit/add?workername=w@live&ratelimit=9/s"),
        "afterwards": add.delay(2, 2).get(common.TIMEOUT),
    }
