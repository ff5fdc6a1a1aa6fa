"""Send a worker's monitoring events, about itself and its tasks.

Task events are sent only with ``-E`` or after the ``enable_events`` command. Each child process
sends the events of its own tasks over a separate connection.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSet, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from kombu.messaging import Producer

from celery.events import EventDispatcher
from celery.events.event import Event, group_from
from celery.states import FAILURE, REJECTED, RETRY
from celery.utils.time import utcoffset
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.amqp_publishers import round_trip, watch_connections
from taskmq_celery.wire.kombu_sockets import close_idle_sockets, is_py_amqp, socket_options
from taskmq_celery.wire.mode import is_redis

from .heartbeat import Heart
from .outbox import Outbox, PendingEvent

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Groups", "WorkerDispatcher", "WorkerEvents")

FLUSH_TIMEOUT = 2.0
"""Seconds that an exiting process waits for its last events to be sent."""
RESULT_WAIT, RESULT_POLL = 0.5, 0.01
"""How long an event waits for its task's result, and the polling interval, in seconds."""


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
    """Sends events in batches from a background thread, one for each process.

    `send` never blocks or raises. Events are buffered during a broker outage; overflow is counted
    and logged.
    """

    unwritten: tuple[Any, bytes, float] | None = None
    """The backend and key of the latest result whose write was batched, and a deadline."""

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
        self._inherited: list[Any] = []

    def enable(self) -> None:
        self.enabled = True
        for callback in self.on_enabled:
            callback()

    def close(self) -> None:
        """Send the last events of this process."""
        if self._outbox is not None and self.pid == os.getpid():
            self._outbox.close(FLUSH_TIMEOUT)
            self._outbox = None

    def after_fork(self) -> None:
        """Replace the locks, which another thread of the parent may have held during the fork."""
        self._lock, self.mutex = threading.Lock(), threading.RLock()
        self.clock.mutex = threading.Lock()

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
        self.outbox.put((type, fields))

    def flush(self, errors: bool = True, groups: bool = True) -> None:
        """Do nothing: the background thread sends events promptly."""

    @property
    def outbox(self) -> Outbox:
        """This process's event buffer."""
        with self._lock:
            if self._outbox is None or self.pid != os.getpid():
                # Keep the parent's objects alive: collecting them would close the parent's
                # connection.
                self._inherited = [self._outbox, self.connection, self.producer]
                self.pid, self.producer = os.getpid(), None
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

        A process writes its results in order, so checking the last one is enough.
        """
        unwritten = self.unwritten
        if unwritten is not None:
            backend, key, until = unwritten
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
                watch_connections(self.connection, confirm=False)
            self.producer = Producer(
                self.connection,
                exchange=self.exchange,
                serializer=self.serializer,
                auto_declare=False,
            )
            if is_redis(self.app.conf):
                close_idle_sockets(self.producer.channel, keep_one=True)
        tasks = [event for event in batch if group_from(event[0]) == "task"]
        if tasks:
            self.publish_together(tasks, self.producer)
        for type, fields in batch:
            if group_from(type) != "task":
                self.publish(type, fields, self.producer)
        if is_py_amqp(self.connection):  # or a half-open connection would swallow all events
            round_trip(self.producer.channel)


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
            self.dispatcher.enabled = True
            self._controller.app._eventers[self._controller.hostname] = self

    def heart(self, interval: float | None) -> Heart:
        """Create the heartbeat sender. Requires a dispatcher."""
        return _WorkerHeart(self._controller, self.dispatcher, interval)

    def stop(self) -> None:
        """Send the remaining events and disable the dispatcher."""
        if self.dispatcher is not None:
            self.dispatcher.enabled = False
            self._controller.app._eventers.pop(self._controller.hostname, None)
            self.dispatcher.close()

    def start_child(self) -> None:
        """In a child process, before its first task."""
        if self.dispatcher is not None:
            self.dispatcher.after_fork()

    def stop_child(self) -> None:
        """In a child process, after its last task."""
        if self.dispatcher is not None:
            self.dispatcher.close()

    # -- tasks -------------------------------------------------------------------------------

    @property
    def sends_task_events(self) -> bool:
        """Whether task events are enabled."""
        dispatcher = self.dispatcher
        return dispatcher is not None and dispatcher.groups.has_task and dispatcher.enabled

    def sends_events_for(self, task: Any) -> bool:
        """Whether events are enabled for this task."""
        return self.sends_task_events and bool(getattr(task, "send_events", True))

    def emit(self, type: str, **fields: Any) -> None:
        """Queue an event. The caller has checked `sends_events_for`."""
        if self.dispatcher is not None:
            self.dispatcher.emit(type, fields)

    def hold_for(self, backend: Any, key: bytes) -> None:
        """Hold the next events back until the backend has this key."""
        if self.dispatcher is not None:
            self.dispatcher.unwritten = backend, key, time.monotonic() + RESULT_WAIT

    def ended(self, uuid: str, answer: Any, *, acked: bool = False) -> None:
        """Send the event for a finished run, given the tracer's result."""
        outcome, returned = answer.info, answer.retval
        if outcome is None:
            if answer.runtime is None:  # an error outside the task body
                self.failed(uuid, getattr(returned, "exception", returned), returned)
            else:
                done = {"result": answer.retstr, "runtime": answer.runtime}
                self.emit("task-succeeded", uuid=uuid, **done)
        elif outcome.state == RETRY:
            event = {"exception": _safe_repr(outcome.retval.exc), "traceback": returned.traceback}
            self.emit("task-retried", uuid=uuid, **event)
        elif outcome.state == FAILURE:
            self.failed(uuid, outcome.retval, returned)
        elif outcome.state == REJECTED:
            self.failed(uuid, outcome.retval, returned)
            if not acked:
                self.emit("task-rejected", uuid=uuid, requeue=bool(outcome.retval.requeue))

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
        load: tuple[int, int] = self._controller.inspection.load()
        return load


def _safe_repr(exception: Any) -> str:
    try:
        return repr(exception)
    except Exception as error:
        return f"<no text: repr() raised {type(error).__name__}>"
