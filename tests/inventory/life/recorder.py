"""A program that notes each call that a worker makes into it. `install` runs in the worker."""

import contextvars
import functools
import os
import threading

import kombu

from celery import bootsteps, signals
from celery.worker.control import control_command
from celery.worker.request import Request

SIGNALS = [
    "after_setup_logger",
    "after_setup_task_logger",
    "celeryd_after_setup",
    "celeryd_init",
    "heartbeat_sent",
    "import_modules",
    "task_failure",
    "task_postrun",
    "task_prerun",
    "task_received",
    "task_revoked",
    "task_success",
    "task_unknown",
    "worker_before_create_process",
    "worker_init",
    "worker_process_init",
    "worker_process_shutdown",
    "worker_ready",
    "worker_shutdown",
    "worker_shutting_down",
]
LOADER_HOOKS = "on_worker_init", "on_worker_process_init", "on_worker_shutdown"
STEP_METHODS = "create", "start", "register_with_event_loop", "close", "stop", "shutdown"
ATTRIBUTES = [
    "app",
    "blueprint",
    "channel_errors",
    "concurrency",
    "connection",
    "connection_errors",
    "conninfo",
    "consumer",
    "controller",
    "event_dispatcher",
    "hostname",
    "hub",
    "include",
    "initial_prefetch_count",
    "loglevel",
    "options",
    "pool",
    "pool_cls",
    "prefetch_multiplier",
    "qos",
    "schedule_filename",
    "steps",
    "strategies",
    "task_buckets",
    "task_consumer",
    "timer",
    "use_eventloop",
]

MAIN_PID = os.getpid()
IMPORTED = contextvars.ContextVar("imported", default=False)


def install(app, note):
    IMPORTED.set(True)

    def record(name, subject=None):
        call = {
            "name": name,
            "in_worker": os.getpid() == MAIN_PID,
            "thread": threading.current_thread().name,
            "has_context": IMPORTED.get(),
            "attributes": [each for each in ATTRIBUTES if getattr(subject, each, None) is not None],
        }
        note("call", call)

    def receive(name, /, sender=None, instance=None, **_):
        record(name, instance or (sender if name.startswith("worker_") else None))

    for name in SIGNALS:
        getattr(signals, name).connect(functools.partial(receive, name), weak=False)
    for name in LOADER_HOOKS:
        setattr(app.loader, name, functools.partial(record, name))
    _add_steps(app, record)
    _add_callbacks(app, record)
    return record


def _add_steps(app, record):
    def step(label, requires):
        def method(name):
            return lambda self, parent, *_: record(f"{label}.{name}", parent)

        methods = {name: method(name) for name in STEP_METHODS}
        return type(label, (bootsteps.StartStopStep,), {"requires": (requires,), **methods})

    class OwnQueue(bootsteps.ConsumerStep):
        def get_consumers(self, channel):
            def handle(message):
                message.ack()
                record("own message")

            return [kombu.Consumer(channel, [kombu.Queue("own")], on_message=handle)]

    app.steps["worker"].add(step("after_pool", "celery.worker.components:Pool"))
    app.steps["consumer"].add(step("after_tasks", "celery.worker.consumer.tasks:Tasks"))
    app.steps["consumer"].add(OwnQueue)


def _add_callbacks(app, record):
    class Recorded(Request):
        def on_accepted(self, *args):
            record("Request.on_accepted")
            super().on_accepted(*args)

        def on_failure(self, *args, **kwargs):
            record("Request.on_failure")
            super().on_failure(*args, **kwargs)

    @app.task(name="watched", Request=Recorded)
    def watched():
        raise KeyError

    @control_command()
    def look(state):
        record("command", state.consumer)

    @signals.worker_ready.connect(weak=False)
    def schedule(sender, **_):
        sender.timer.call_after(0.01, record, ("timer",))
        sender.call_soon(record, "call_soon")
