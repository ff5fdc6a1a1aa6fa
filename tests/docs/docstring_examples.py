"""Run the docstring examples of the API pages: ``python -m tests.docs.docstring_examples REDIS``.

Some of them configure Django or instrument the process, so they get a process of their own. An
example may use the names of `surroundings` without defining them. If it shows no output, it must
only not raise.
"""

import doctest
import importlib
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from types import ModuleType
from typing import Annotated, Any

import django
from django.conf import settings
from django.urls import path
from fastapi import Depends, FastAPI
from flask import Flask
from litestar import Litestar, get
from starlette.datastructures import State
from tests.docs.api_pages import examples

from taskmq import App, Config
from taskmq.compat import ConvertedApp
from taskmq.transports.memory import MemoryTransport
from taskmq.worker import Worker, WorkerHook
from taskmq.workflow import Workflow

MODULES = ("schedule", "scheduler", "workflow", "worker", "testing", "streams")
TASKS = ("send", "remind", "clean_up", "report", "close", "sweep", "export")
STEPS = ("fetch", "resize", "publish", "notify", "store", "alert", "delete_folder")


@dataclass
class Record:
    """Stands for the application's own classes."""

    id: int = 0

    def to_dict(self):
        return asdict(self)

    @classmethod
    def from_dict(cls, fields):
        return cls(**fields)


class StopWhenReady(WorkerHook):
    def on_ready(self, worker):
        worker.stop()


class Ready(WorkerHook, threading.Event):
    def on_ready(self, worker):
        self.set()


@contextmanager
def running_worker(app: App) -> Iterator[None]:
    ready = Ready()
    worker = Worker(app, name="celery@web-1", hook=ready)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        assert ready.wait(20)
        yield
    finally:
        worker.stop()
        thread.join()


class Checker(doctest.OutputChecker):
    def check_output(self, want, got, optionflags):
        return not want or super().check_output(want, got, optionflags)


def app_for(name: str, text: str, redis_url: str) -> App:
    if name.startswith("taskmq.compat") and not name.endswith(".celery_ping"):
        app = ConvertedApp("shop", broker="memory://")
    elif name.startswith("taskmq.streams"):
        app = App(Config(transport=redis_url))
    else:
        app = App(Config(transport="memory://", eager=".get(" in text))
    if "worker.run()" in text:
        app.add_hook(StopWhenReady())
    return app


def public_names(name: str) -> Iterator[tuple[str, object]]:
    """The names of the common modules, and of the one that the example's object is from."""
    parts = name.split(".")
    own = [".".join(parts[:end]) for end in range(2, len(parts) + 1)]
    for each in ("taskmq", *(f"taskmq.{module}" for module in MODULES), *own):
        if each in sys.modules:
            module = importlib.import_module(each)
            yield from ((key, getattr(module, key)) for key in getattr(module, "__all__", ()))


def surroundings(name: str, app: App) -> dict[str, Any]:
    def body(first: Any = None, second: Any = None, customer: int = 0) -> None: ...

    @get("/")
    async def index() -> None: ...

    async def provide_db() -> None: ...

    def task(name, function=body):  # Converted apps share their tasks, as Celery's do.
        return app.tasks.find(name) or app.task(name=name)(function)

    tasks = {each: task(f"shop.{each}") for each in (*TASKS, *STEPS)}
    tasks["flaky"] = task("flaky")
    flow = Workflow("thumbnails")
    page, warm_up = flow.add(tasks["fetch"], "a.png"), flow.add(tasks["fetch"], "b.png")
    return {
        **dict(public_names(name)),
        **tasks,
        **dict.fromkeys(("Money", "Order", "Row", "Pool", "Session"), Record),
        **{each.__name__: each for each in (Depends, Flask, Litestar, State, provide_db)},
        **dict.fromkeys(("url", "folder", "secret", "job_id", "kind"), "text"),
        **dict.fromkeys(("app", "queue"), app),
        **dict.fromkeys(("api", "site"), FastAPI()),
        "__name__": "shop",
        "Annotated": Annotated,
        "MyTransport": lambda name, clock: MemoryTransport(clock),
        "add": task("shop.add", lambda a, b: a + b),
        "flow": flow,
        "handlers": {"text": tasks["export"]},
        "index": index,
        "page": page,
        "path": path,
        "row": Record(),
        "settings": settings,
        "urls": ["a.png", "b.png"],
        "warm_up": warm_up,
    }


def main(redis_url: str) -> int:
    settings.configure(TASKMQ_URL="memory://", SECRET_KEY="example")  # noqa: S106
    django.setup()
    for each in ("shop", "shop.tasks", "shop.plugin", "shop.celeryconfig"):
        sys.modules[each] = ModuleType(each)
    sys.modules["shop.plugin"].register = lambda plugins: None
    runner = doctest.DocTestRunner(Checker(), verbose=False)
    for name, text in examples().items():
        with ExitStack() as stack:
            app = stack.enter_context(app_for(name, text, redis_url))
            names = surroundings(name, app)
            if name.endswith(".reschedule"):
                names["reminder"] = names["remind"].submit(eta="1h")
            if name.endswith(".handle_signals"):
                names["worker"] = Worker(app)
            if name.endswith("WorkflowRun.pause"):
                names["run"] = names["flow"].submit()
            if name.endswith(".celery_ping"):
                stack.enter_context(running_worker(app))
            runner.run(doctest.DocTestParser().get_doctest(text, names, name, None, 0))
    print(f"{runner.tries} examples, {runner.failures} failed")
    return min(runner.failures, 1)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
