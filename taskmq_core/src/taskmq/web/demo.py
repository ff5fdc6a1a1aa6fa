"""``taskmq web --demo``: run the sample shop with two workers on a temporary store."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager

from taskmq.app import App

from .demo_history import write_sample_history
from .demo_shop import make_app, send_traffic

__all__ = ["running_demo"]

WORKER_NAMES = ("shop-1", "shop-2")
START_TIMEOUT = 10.0
WORKER = """
import sys, types
from taskmq.cli.main import main
from taskmq.web.demo_shop import make_app
sys.modules["shop"] = types.SimpleNamespace(app=make_app(sys.argv[1]))
main(["worker", "-A", "shop:app", "--pool=threads", "--concurrency=4", "--name", sys.argv[2]])
"""


@contextmanager
def running_demo() -> Iterator[App]:
    """The shop's app, while its workers run and jobs arrive."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="taskmq-demo-"))
        url = f"sqlite:///{folder}/jobs.db"
        app = stack.enter_context(closing(make_app(url)))
        write_sample_history(app)  # also creates the store before the workers race for it
        environment = {k: v for k, v in os.environ.items() if not k.startswith("TASKMQ_")}
        for name in WORKER_NAMES:
            command = [sys.executable, "-c", WORKER, url, name]
            worker = subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL)
            stack.enter_context(worker)
            stack.callback(worker.terminate)
        deadline = time.monotonic() + START_TIMEOUT  # the first page should show the workers
        while len(app.workers()) < len(WORKER_NAMES) and time.monotonic() < deadline:
            time.sleep(0.05)
        stopped = threading.Event()
        traffic = threading.Thread(target=send_traffic, args=(app, stopped), daemon=True)
        traffic.start()
        stack.callback(traffic.join)
        stack.callback(stopped.set)
        yield app
