"""The application that both sides run. It imports only Celery's public names."""

import json
import os
from datetime import datetime, timedelta, timezone
from functools import partial
from pathlib import Path

from kombu import Exchange, Queue

from celery import Celery, signals
from celery.exceptions import Ignore, Reject

from . import cipher
from .generating import COUNTDOWN, SERIALIZERS

FOLDER = Path(os.environ["OUTSIDE_FOLDER"])
DEPLOYMENT = json.loads((FOLDER / "deployment.json").read_text())
IS_WORKER = "OUTSIDE_WORKER" in os.environ
IS_ENCRYPTED = DEPLOYMENT["settings"].get("task_serializer") == cipher.NAME
HIDDEN = {"argsrepr": "(hidden)", "kwargsrepr": "{hidden}"} if IS_ENCRYPTED else {}
QUEUES = [
    Queue("celery", Exchange("celery"), "celery"),
    Queue("other", Exchange("other"), "other"),
    Queue("routed", Exchange("routed"), "routed"),
]
ROUTE = {"exchange": "other", "routing_key": "other"}
if DEPLOYMENT["queues"] == "topic":
    QUEUES[1] = Queue("other", Exchange("topics", "topic"), "topic.#")
    ROUTE = {"exchange": "topics", "routing_key": "topic.x"}
REQUEST_VALUES = (
    *("args", "kwargs", "retries", "root_id", "parent_id", "group", "group_index", "shadow"),
    *("eta", "expires", "timelimit", "ignore_result", "headers", "delivery_info", "stamps"),
    *("correlation_id", "reply_to", "origin", "replaced_task_nesting", "stamped_headers"),
    *("argsrepr", "kwargsrepr", "called_directly", "is_eager", "hostname", "utc", "task"),
)
REQUEST_TYPES = ("callbacks", "errbacks", "chain", "chord", "properties", "children")
WORKER_SIGNALS = ("received", "prerun", "postrun", "success", "failure", "retry", "revoked")

cipher.register()
app = Celery("outside", broker=os.environ["OUTSIDE_BROKER"], backend=os.environ["OUTSIDE_BACKEND"])
app.conf.update(accept_content=SERIALIZERS, **DEPLOYMENT["settings"])
if DEPLOYMENT["queues"]:
    app.conf.task_queues = QUEUES
if DEPLOYMENT["routes"] == "everywhere" or (DEPLOYMENT["routes"] and IS_WORKER):
    app.conf.task_routes = {"*.b": {"queue": "routed"}, "*.link": {"queue": "routed"}}


def note(file, **record):
    with (FOLDER / file).open("a") as log:
        log.write(json.dumps(record, default=repr) + "\n")


def type_name(value):
    """The name of the first base class that is not private or part of the shim's bridge."""
    for kind in type(value).__mro__:
        is_internal = kind.__name__.startswith("_") or "._bridge." in kind.__module__
        if not is_internal and not kind.__module__.startswith("taskmq"):
            return kind.__name__
    raise AssertionError(value)


def resolved(options, task_id=None):
    """The options, with objects in place of the values that start with ``$``."""
    now = datetime.now(timezone.utc)
    past, future = now - timedelta(days=2), now + timedelta(days=2)
    objects = {
        "$id": lambda: task_id,
        "$errors": lambda: (KeyError,),
        "$past": lambda: past,
        "$past_naive": lambda: past.replace(tzinfo=None),
        "$past_text": past.isoformat,
        "$future": lambda: future,
        "$future_text": future.isoformat,
        "$queue": lambda: QUEUES[1],
        "$connection": app.connection_for_write,
        "$producer": lambda: app.amqp.Producer(app.connection_for_write()),
    }
    made = {
        name: objects[value]() if isinstance(value, str) and value in objects else value
        for name, value in json.loads(json.dumps(options)).items()
        if not name.startswith("$")
    }
    return made | (ROUTE if "$exchange" in options else {})


def note_request(task):
    request = task.request
    fields = {name: getattr(request, name, "<absent>") for name in REQUEST_VALUES + REQUEST_TYPES}
    values = {name: fields[name] for name in REQUEST_VALUES}
    types = {name: type_name(value) for name, value in fields.items()}
    note("runs", name=task.name, id=request.id, request=values, request_type=types)


def run_step(task, step, *args, **kwargs):
    note_request(task)
    program, does = task.name.partition(".")[0], step["does"]
    is_first = task.request.retries <= step["call"].get("retries", 0)
    if does == "fail":
        raise KeyError(f"{program}-secret-error")
    if does == "retry" and is_first:
        raise task.retry(exc=ValueError(f"{program}-secret-reason"), countdown=0, **HIDDEN)
    if does == "retry_changed" and is_first:
        changed = {"key": f"{program}-secret-retry"}
        raise task.retry(kwargs=changed, countdown=COUNTDOWN, queue="other", **HIDDEN)
    if does == "spawn":
        app.tasks[f"{program}.child"].apply_async([f"{program}-secret-child"], **HIDDEN)
    if does == "spawn_chain":
        first, second = (app.signature(f"{program}.{name}", **HIDDEN) for name in ("child", "next"))
        (first | second).apply_async([f"{program}-secret-child"])
    if does == "replace":
        return task.replace(app.tasks[f"{program}.child"].s(f"{program}-secret-new").set(**HIDDEN))
    if does == "progress":
        task.update_state(state="PROGRESS", meta={"at": f"{program}-secret-progress"})
        task.send_event("task-progress", percent=50)
    if does == "ignore":
        raise Ignore
    if does == "reject":
        raise Reject("unwanted", requeue=False)
    return f"{program}-secret-result"


def define(name, step):
    def run(self, *args, **kwargs):
        return run_step(self, step, *args, **kwargs)

    options = resolved(step["task"])
    if "autoretry_for" in options:
        options |= {"retry_kwargs": {"countdown": 0, "max_retries": 1, **HIDDEN}}
        options.pop("max_retries", None)
    app.task(name=name, bind=True, **options)(run)


def define_errback(name):
    @app.task(name=name)
    def errback(request, error, traceback, *args):
        types = [type_name(each) for each in (request, error, traceback)]
        note(
            "calls",
            name=name,
            call={"of": request.id, "error": error, "args": args, "types": types},
        )


def define_program(program):
    plain = {"does": "return", "task": {}, "call": {}}
    for label, step in {**program["steps"], "child": plain, "next": plain, "link": plain}.items():
        define(f"{program['name']}.{label}", step)
    define_errback(f"{program['name']}.errback")


def note_signal(signal_name, sender, signal, **arguments):
    name = sender if isinstance(sender, str) else getattr(sender, "name", None)
    if signal_name == "task_received":
        name = arguments["request"].name
    types = {key: type_name(value) for key, value in arguments.items()}
    types.pop("task", None)  # each task has a class of its own
    note("signals", name=name, signal=signal_name, types=types)


def connect(names):
    for name in names:
        getattr(signals, name).connect(partial(note_signal, name), weak=False)


@app.task(name="marker", ignore_result=True)
def marker():
    note("markers")


if IS_WORKER or DEPLOYMENT["caller"] == "tasks":
    for each in DEPLOYMENT["programs"]:
        define_program(each)
if DEPLOYMENT["signals"]:
    connect(f"task_{name}" for name in WORKER_SIGNALS)
if DEPLOYMENT["signals"] == "publish":
    connect(["before_task_publish", "after_task_publish"])
