"""Send a worker's monitoring events, about itself and its tasks.

Task events are sent only with ``-E`` or after the ``enable_events`` command. A prefork child
passes its events to the main process, so all events of a worker leave in order through one outbox.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import pickle
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSet, Sequence
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kombu.messaging import Producer
from kombu.serialization import dumps, loads

from celery.events import EventDispatcher
from celery.events.event import Event, group_from
from celery.states import FAILURE, REJECTED, RETRY
from celery.utils.time import utcoffset
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.amqp_publishers import round_trip, watch_connections
from taskmq_celery.wire.kombu_sockets import (
    close_idle_sockets,
    is_py_amqp,
    skip_probes,
    socket_options,
)
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.send_time import SENT_AT, events_header

from .heartbeat import Heart
from .outbox import Outbox, PendingEvent
from .state import all_total_count

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("EVENT", "RESULT_KEY", "Groups", "WorkerDispatcher", "WorkerEvents")

FLUSH_TIMEOUT = 2.0
"""Seconds that an exiting process waits for its last events to be sent."""
RESULT_WAIT, RESULT_POLL = 0.5, 0.01
"""How long an event waits for its task's result, and the polling interval, in seconds."""
HANDOVERS = frozenset({"task-sent", "task-retried", "task-rejected"})
"""Events after which another worker may receive the task. They are sent without waiting."""
EVENT, RESULT_KEY = "event", "result key"
"""A child's messages: the arguments of `WorkerDispatcher.emit` and `WorkerDispatcher.hold_for`."""


class Groups(MutableSet[str]):
    """The enabled event groups, in memory shared with child processes."""

    NAMES = ("worker", "task")

    def __init__(self, names: Iterable[str], folder: Path | None = None) -> None:
        """Forked children share the flags, as do spawned ones that pass the same ``folder``."""
        if folder is None:
            self._flags = mmap.mmap(-1, len(self.NAMES))
        else:
            with (folder / "event-groups").open("a+b") as file:
                names = () if file.tell() else names
                file.truncate(len(self.NAMES))
                self._flags = mmap.mmap(file.fileno(), 0)
        for name in names:
            self.add(name)

    def add(self, value: str) -> None:
        self._flags[self.NAMES.index(value)] = 1

    def discard(self, value: str) -> None:
        if value in self.NAMES:
            self._flags[self.NAMES.index(value)] = 0

    def __contains__(self, value: object) -> bool:
        return value in self.NAMES and bool(self._flags[self.NAMES.index(str(value))])

    @property
    def has_task(self) -> bool:
        """A fast ``"task" in groups``, because it is checked for every task."""
        return self._flags[1] != 0

    def __iter__(self) -> Iterator[str]:
        return (name for name in self.NAMES if name in self)

    def __len__(self) -> int:
        return sum(self._flags[:])


class WorkerDispatcher(EventDispatcher):
    """Sends events in batches from a background thread of the worker's main process.

    `send` never blocks or raises. Events are buffered during a broker outage; overflow is counted
    and logged.
    """

    def __init__(
        self, app: Celery, hostname: str, groups: Iterable[str], folder: Path | None = None
    ) -> None:
        super().__init__(
            app.connection_for_write(),
            hostname,
            enabled=False,
            buffer_while_offline=False,  # the buffer keeps unsent events
            app=app,
        )
        self.groups = Groups(groups, folder)
        self._outbox: Outbox | None = None
        self._lock = threading.Lock()
        self._send_to_worker: Callable[[bytes], None] | None = None
        self._unwritten: dict[int, tuple[Any, bytes, float]] = {}
        """By pid: the backend and key of the latest batched result, and a deadline."""

    def enable(self) -> None:
        self.enabled = True
        for callback in self.on_enabled:
            callback()

    def close(self) -> None:
        """Send the last events."""
        if self._outbox is not None and self.pid == os.getpid():
            self._outbox.close(FLUSH_TIMEOUT)
            self._outbox = None

    def forward_to(self, send_to_worker: Callable[[bytes], None] | None) -> None:
        """In a prefork child: pass all events to the main process from now on."""
        self.pid, self._send_to_worker = os.getpid(), send_to_worker

    def send(
        self,
        type: str,
        blind: bool = False,
        utcoffset: Callable[[], float] = utcoffset,
        retry: bool = False,
        retry_policy: Mapping[str, Any] | None = None,
        Event: Callable[..., dict[str, Any]] = Event,  # noqa: N803  # Celery's parameter
        **fields: Any,
    ) -> None:
        """Queue an event if its group is enabled."""
        if self.enabled and self._is_enabled_type(type):
            self.emit(type, fields)

    def emit(self, type: str, fields: dict[str, Any]) -> None:
        """Queue an event without checking its group."""
        fields.setdefault("timestamp", time.time())
        if self._send_to_worker is None:
            self.outbox.put((type, fields), is_urgent=type in HANDOVERS)
        elif self.pid == os.getpid():  # a task's own fork must not write to the child's socket
            self._send_to_worker(pickle.dumps((EVENT, (type, fields))))

    def hold_for(self, backend: Any, key: bytes, pid: int) -> None:
        """Hold the next events back until process ``pid``'s result is in the backend."""
        if self._send_to_worker is None:
            self._unwritten[pid] = backend, key, time.monotonic() + RESULT_WAIT
        else:
            self._send_to_worker(pickle.dumps((RESULT_KEY, (key, pid))))

    def flush(self, errors: bool = True, groups: bool = True) -> None:
        """Do nothing: the background thread sends events promptly."""

    @property
    def outbox(self) -> Outbox:
        """The event buffer. Its thread starts on first use, which is after the fork server."""
        with self._lock:
            if self._outbox is None:
                self._outbox = Outbox(self._send_batch, self._disconnect, name="celery-events")
            return self._outbox

    def _disconnect(self) -> None:
        """Drop the connection, so that the next batch opens a new one."""
        if self.producer is not None:
            self.producer = None
            with contextlib.suppress(Exception):  # the connection may be broken
                self.connection.release()

    def _wait_for_results(self) -> None:
        """Wait for batched results: a monitor may read a result as soon as it sees the success
        event.

        A process's results are written in order, so checking its last one is enough.
        """
        for pid in list(self._unwritten):
            backend, key, until = self._unwritten.pop(pid)
            with contextlib.suppress(Exception):  # The events matter more than their timing.
                while time.monotonic() < until and not backend.client.exists(key):
                    time.sleep(RESULT_POLL)

    def _send_batch(self, batch: Sequence[PendingEvent]) -> None:
        self._wait_for_results()
        if self.producer is None:
            # This thread may be idle for too long to answer AMQP heartbeats.
            self.connection = self.app.connection_for_write(
                heartbeat=0, transport_options=socket_options(self.app.conf)
            )
            if is_py_amqp(self.connection):
                watch_connections(self.connection)
            self.producer = Producer(
                self.connection,
                exchange=self.exchange,
                serializer=self.serializer,
                auto_declare=False,
            )
            if broker_of(self.app.conf).needs_socket_management:
                close_idle_sockets(self.producer.channel, keep_one=True)
                if self.app.conf.broker_write_url == self.app.conf.broker_read_url:
                    skip_probes(self.producer.channel)
        for group, events in groupby(batch, lambda event: group_from(event[0])):
            if group == "task":
                self._publish_task_events(list(events))
            else:
                for type, fields in events:
                    self.publish(type, fields, self.producer)
        if is_py_amqp(self.connection):  # or a half-open connection would swallow all events
            round_trip(self.producer.channel)

    def _publish_task_events(self, events: list[PendingEvent]) -> None:
        """The send times of tasks go into a header of the batch."""
        times, usual = [fields.get(SENT_AT) for _, fields in events], self.headers
        if any(times):
            events = [(type, _without(fields, SENT_AT)) for type, fields in events]
            self.headers = {**usual, SENT_AT: events_header(times)}
        try:
            self.publish_together(events, self.producer)
        finally:
            self.headers = usual


class WorkerEvents:
    """The events of one worker. Tasks look it up by hostname in ``app._eventers``."""

    def __init__(self, controller: Any) -> None:
        self._controller = controller
        app = controller.app
        self.dispatcher: WorkerDispatcher | None = None
        if not carries_control(app.conf.broker_write_url):
            return
        enabled_groups = ("worker", "task") if controller.task_events else ("worker",)
        self.dispatcher = WorkerDispatcher(
            app, controller.hostname, enabled_groups, controller.children.folder
        )

    # -- the worker --------------------------------------------------------------------------

    def prepare(self) -> None:
        """Enable events before forking, so that children send them from their first task on."""
        if self.dispatcher is not None:
            self.dispatcher.enabled, self.dispatcher.pid = True, os.getpid()
            self._controller.app._eventers[self._controller.hostname] = self

    def share_through(self, folder: Path) -> None:
        """Move the enabled groups to a file, where spawned children can read them."""
        if self.dispatcher is not None:
            self.dispatcher.groups = Groups(list(self.dispatcher.groups), folder)

    def heart(self, interval: float | None) -> Heart:
        """Create the heartbeat sender. Requires a dispatcher."""
        return _WorkerHeart(self._controller, self.dispatcher, interval)

    def stop(self) -> None:
        """Send the remaining events and disable the dispatcher."""
        if self.dispatcher is not None:
            self.dispatcher.enabled = False
            self._controller.app._eventers.pop(self._controller.hostname, None)
            self.dispatcher.close()

    def start_child(self, send_to_worker: Callable[[bytes], None] | None) -> None:
        """In a child process, before its first task."""
        if self.dispatcher is not None:
            self.dispatcher.forward_to(send_to_worker)

    # -- tasks -------------------------------------------------------------------------------

    @property
    def sends_task_events(self) -> bool:
        """Whether task events are enabled."""
        dispatcher = self.dispatcher
        return dispatcher is not None and dispatcher.groups.has_task and dispatcher.enabled

    @property
    def serves_this_process(self) -> bool:
        """False in a process that a task has forked."""
        return self.dispatcher is not None and self.dispatcher.pid == os.getpid()

    def sends_events_for(self, task: Any) -> bool:
        """Whether events are enabled for this task."""
        return self.sends_task_events and bool(getattr(task, "send_events", True))

    def emit(self, type: str, /, **fields: Any) -> None:
        """Queue an event. The caller has checked `sends_events_for`."""
        if self.dispatcher is not None:
            self.dispatcher.emit(type, fields)

    def received(self, fields: dict[str, Any], sent_at: float | None) -> None:
        """Send ``task-received``. The dashboard measures the wait from ``sent_at``."""
        self.emit("task-received", **fields, **({SENT_AT: sent_at} if sent_at else {}))

    def snapshot(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Copy a task's own fields through the serializer, so that an error is raised in the task
        and cannot block the outbox."""
        content_type, encoding, data = dumps(fields, self._controller.app.conf.event_serializer)
        copied: dict[str, Any] = loads(data, content_type, encoding, accept=[content_type])
        return copied

    def hold_for(self, backend: Any, key: bytes) -> None:
        """Hold the next events back until the backend has this key."""
        if self.dispatcher is not None:
            self.dispatcher.hold_for(backend, key, os.getpid())

    def ended(self, uuid: str, answer: Any, *, acks_late: bool | None) -> None:
        """Send the event for a finished run, given the tracer's result."""
        outcome, returned = answer.info, answer.retval
        if outcome is None:
            if answer.runtime is None:  # an error outside the task body
                self.failed(uuid, getattr(returned, "exception", returned), returned)
            else:
                done = {"result": answer.retstr, "runtime": answer.runtime}
                self.emit("task-succeeded", uuid=uuid, **done)
        elif outcome.state == RETRY:
            self.retried(uuid, outcome.retval, returned.traceback)
        elif outcome.state == FAILURE:
            self.failed(uuid, outcome.retval, returned)
        elif outcome.state == REJECTED:
            if not follows_5_6(self._controller.app.conf, Choice.REJECTED_TASKS):
                self.failed(uuid, outcome.retval, returned)
            if acks_late or (acks_late is None and outcome.retval.requeue):
                self.emit("task-rejected", uuid=uuid, requeue=bool(outcome.retval.requeue))

    def retried(self, uuid: str, retry: Any, traceback: str) -> None:
        """Send ``task-retried``, once for each `Retry`."""
        if not retry.is_announced:
            retry.is_announced = True
            error = _safe_repr(retry.exc)
            self.emit("task-retried", uuid=uuid, exception=error, traceback=traceback)

    def cancelled(self, jobs: Iterable[Any]) -> None:
        """Report the running tasks that a cold shutdown stopped."""
        for job in jobs:
            if self.sends_events_for(self._controller.app.tasks.get(job.name)):
                self.emit("task-cancelled", uuid=job.id)

    def failed(self, uuid: str, exception: Any, einfo: Any = None) -> None:
        """Send ``task-failed``. ``einfo`` supplies the traceback text, if any."""
        traceback = getattr(einfo, "traceback", None)
        self.emit("task-failed", uuid=uuid, exception=_safe_repr(exception), traceback=traceback)


class _WorkerHeart(Heart):
    """A heartbeat that reports the engine's task counts."""

    def __init__(self, controller: Any, dispatcher: Any, interval: float | None) -> None:
        super().__init__(dispatcher.outbox, dispatcher, interval)
        self._controller = controller

    def counts(self) -> tuple[int, int]:
        return len(self._controller.inspection.running_ids()), all_total_count[0]


def _without(fields: dict[str, Any], name: str) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if key != name}


def _safe_repr(exception: Any) -> str:
    try:
        return repr(exception)
    except Exception as error:
        return f"<no text: repr() raised {type(error).__name__}>"
