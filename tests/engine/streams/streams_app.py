"""The app of the tests that start worker processes. Runs are appended to files."""

import ctypes
import os
from pathlib import Path

from taskmq import App, Config, Task, current_task
from taskmq.streams import Streams

app = App(Config.from_env())
streams = Streams(app)
FOLDER = Path(os.environ["RUNS"])


def record(kind, value):
    with (FOLDER / kind).open("a") as file:
        file.write(f"{value}\n")


@streams.subscribe("numbers", group="taskmq", max_deliveries=100)
def count(fields: dict):
    record("entries", fields["n"])


@app.task(name="beside", max_deliveries=100)
def beside(number):
    record("tasks", number)


@app.task(name="warm_up")
def warm_up(command: str):
    ctypes.PyDLL(None).system(command.encode())


@streams.subscribe("trouble", group="taskmq")
def misbehave(how: str):
    reclaims = current_task().reclaims
    record("trouble", f"{how}:{reclaims}")
    if how == "exit" and not reclaims:
        os._exit(1)
    if how == "hold_gil":
        ctypes.PyDLL(None).sleep(16)  # longer than its lease and the next sweep
    if how == "hang" and not reclaims:
        ctypes.CDLL(None).sleep(600)


class Recording(Task):
    def on_failure(self, ctx, error):
        record("failures", type(error).__name__)


@streams.subscribe("poison", group="taskmq", max_deliveries=1, base=Recording)
def kill_worker(how: str):
    os._exit(1)
