"""Stop or resize a worker: a native one through the store, a Celery one by remote control."""

from __future__ import annotations

from taskmq.admin.diagnosis import format_duration
from taskmq.base.text import counted
from taskmq.errors import ConfigError
from taskmq.records import WorkerRecord
from taskmq.transport.documents import worker_commands
from taskmq.transport.documents.worker_commands import RESIZE, STOP, Command
from taskmq.transport.remote_control import RemoteControl
from taskmq.web.context import Context, Fields

from .outcome import Outcome

__all__ = ["resize", "stop"]

MAX_SLOTS = 10_000
MAX_PROCESSES = 256
"""A mistyped size must not exhaust a machine's memory."""
PROCESS_POOLS = ("processes", "prefork")
AFTER_STOP = "It finishes its running jobs first. A supervisor may start it again."


def stop(context: Context, fields: Fields, user: str) -> Outcome:
    worker = _live_worker(context, fields.required("name"))
    if not worker_commands.accepts(worker, STOP):
        _remote_control(context, worker).stop_worker(worker.id)
        return Outcome(f"Told {worker.id} to stop. {AFTER_STOP}", 1)
    command = Command(started_at=worker.started_at, by=user, stop=True)
    worker_commands.send(context.app.transport, worker.id, command)
    return Outcome(f"Asked {worker.id} to stop. {_delay(worker)} {AFTER_STOP}", 1)


def resize(context: Context, fields: Fields, user: str) -> Outcome:
    worker, slots = _live_worker(context, fields.required("name")), fields.number("concurrency")
    limit = MAX_PROCESSES if worker.pool in PROCESS_POOLS else MAX_SLOTS
    if not slots or slots > limit:
        raise ConfigError(f"concurrency must be from 1 to {limit:,}")
    size = f"{counted(slots, 'slot')}, until it restarts"
    if not worker_commands.accepts(worker, STOP):
        _remote_control(context, worker).resize_worker(worker.id, slots)
        return Outcome(f"{worker.id} has agreed to use {size}.", 1)
    if not worker_commands.accepts(worker, RESIZE):
        raise ConfigError(
            f"{worker.id} cannot be resized: that needs the processes pool or a green pool, "
            "without autoscale. Restart it with another --concurrency"
        )
    command = Command(started_at=worker.started_at, by=user, slots=slots)
    worker_commands.send(context.app.transport, worker.id, command)
    return Outcome(f"Asked {worker.id} to use {size}. {_delay(worker)}", 1)


def _live_worker(context: Context, name: str) -> WorkerRecord:
    if (worker := context.live_workers().get(name)) is None:
        raise ConfigError(f"no live worker is named {name!r}")
    return worker


def _remote_control(context: Context, worker: WorkerRecord) -> RemoteControl:
    if (control := context.remote_control) is None:
        raise ConfigError(
            f"{worker.id} takes no commands through the store. If it is a Celery worker, start "
            "the dashboard with --app. Otherwise it runs an earlier release: send it SIGTERM"
        )
    return control


def _delay(worker: WorkerRecord) -> str:
    interval = format_duration(worker.heartbeat_interval)
    return f"It will see this at its next heartbeat, within {interval}."
