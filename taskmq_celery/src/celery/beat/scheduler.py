"""Find the entries that are due, and send their tasks."""

from __future__ import annotations

import copy
import heapq
import sys
import time
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from celery import beat
from celery.local import maybe_evaluate
from celery.schedules import crontab
from celery.utils.log import get_logger
from celery.utils.time import humanize_seconds, maybe_make_aware
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.kombu_sockets import close_idle_sockets
from taskmq_celery.wire.mode import broker_of

from .entries import (
    ScheduleEntry,
    SchedulingError,
    _evaluate_entry_args,
    _evaluate_entry_kwargs,
    event_t,
)
from .health import BrokerCalls

if TYPE_CHECKING:
    from celery.app.base import Celery

    from .leader import Term

__all__ = ("DEFAULT_MAX_INTERVAL", "Scheduler")

DEFAULT_MAX_INTERVAL = 300
"""The longest time between two ticks, in seconds."""

PRIORITY = 5
CLEANUP = "celery.backend_cleanup"
CLEANUP_EXPIRES = 12 * 3600


def reraise(kind: type[BaseException], value: BaseException, tb: Any = None) -> None:
    """Raise an exception with the traceback of another one."""
    raise value.with_traceback(tb) if tb is not None else value


class Scheduler:
    """Holds the entries and finds the next one that is due.

    To store entries elsewhere, override `setup_schedule`, `get_schedule` (or the ``schedule``
    property), `sync` and `close`. ``Entry`` is the entry class. The scheduler never sleeps: `tick`
    does the work that is due now. With ``lazy``, the schedule is not set up.
    """

    Entry: Any = ScheduleEntry
    max_interval: Any = DEFAULT_MAX_INTERVAL
    sync_every: Any = 3 * 60
    """Longest time in seconds between two calls of `sync`."""
    sync_every_tasks: int | None = None
    """The maximum number of tasks sent between two calls of `sync`; 0 means no limit."""
    logger = get_logger("celery.beat")

    _last_sync: float | None = None
    _tasks_since_sync = 0
    _term: Term | None = None
    _edits = 0

    def __init__(
        self,
        app: Celery,
        schedule: Any = None,
        max_interval: float | None = None,
        Producer: Any = None,  # noqa: N803  # Celery's parameter
        lazy: bool = False,
        sync_every_tasks: int | None = None,
        **kwargs: Any,
    ) -> None:
        self.app = app
        self.data = maybe_evaluate({} if schedule is None else schedule)
        self.max_interval = max_interval or app.conf.beat_max_loop_interval or self.max_interval
        self.Producer = Producer or app.amqp.Producer
        self._heap: list[Any] | None = None
        self.old_schedulers: Any = None
        self._edits = ScheduleEntry._edits
        if sync_every_tasks is None:
            sync_every_tasks = app.conf.beat_sync_every
        self.sync_every_tasks = sync_every_tasks
        if not lazy:
            self.setup_schedule()

    # -- the schedule ------------------------------------------------------------------------

    def setup_schedule(self) -> None:
        """Load the default entries and the app's ``beat_schedule``."""
        self.install_default_entries(self.data)
        self.merge_inplace(self.app.conf.beat_schedule)

    def install_default_entries(self, data: Any) -> None:
        """Add the cleanup task, if the result backend does not expire results itself."""
        if not self.app.conf.result_expires or self.app.backend.supports_autoexpire:
            return
        if CLEANUP not in self.app.conf.beat_schedule:
            entry = {
                "task": CLEANUP,
                "schedule": crontab("0", "4", "*"),
                "options": {"expires": CLEANUP_EXPIRES},
            }
            self.update_from_dict({CLEANUP: entry})

    def get_schedule(self) -> Any:
        return self.data

    def set_schedule(self, schedule: Any) -> None:
        self.data = schedule

    schedule = property(lambda self: self.get_schedule(), lambda self, new: self.set_schedule(new))
    """The entries, by name."""

    def add(self, **kwargs: Any) -> Any:
        """Add or replace an entry, and return it."""
        entry = self.Entry(app=self.app, **kwargs)
        self.schedule[entry.name] = entry
        return entry

    def update_from_dict(self, dict_: Mapping[str, Any]) -> None:
        """Add entries, given in the format of ``beat_schedule``."""
        self.schedule.update({name: self._maybe_entry(name, each) for name, each in dict_.items()})

    def merge_inplace(self, b: Mapping[str, Any]) -> None:
        """Replace the schedule with ``b``. Entries that remain keep their run history."""
        schedule = self.schedule
        for removed in set(schedule) - set(b):
            schedule.pop(removed, None)
        for name, given in b.items():
            entry = self._maybe_entry(name, given)
            if name in schedule:
                schedule[name].update(entry)
            else:
                schedule[name] = entry

    def _maybe_entry(self, name: str, entry: Any) -> Any:
        if isinstance(entry, self.Entry):
            entry.app = self.app
            return entry
        return self.Entry(**{**entry, "name": name, "app": self.app})

    def schedules_equal(self, old_schedules: Any, new_schedules: Any) -> bool:
        """Whether two schedules have the same entries."""
        if old_schedules is None or new_schedules is None:
            return old_schedules is new_schedules
        return bool(old_schedules == new_schedules)  # it skips entries that are the same object

    @property
    def info(self) -> str:
        """The banner line that says where the schedule is stored."""
        return ""

    # -- due entries -------------------------------------------------------------------------

    def is_due(self, entry: Any) -> Any:
        """Whether an entry is due, and the seconds until the next check."""
        return entry.is_due()

    def adjust(self, n: Any, drift: float = -0.010) -> Any:
        """Shorten a sleep by the wake-up latency."""
        return n + drift if n and n > 0 else n

    def _when(self, entry: Any, next_time_to_run: Any) -> float:
        """The epoch time ``next_time_to_run`` seconds from now, by the entry's clock."""
        now = maybe_make_aware(entry.default_now())
        return float(now.timestamp() + (self.adjust(next_time_to_run) or 0))

    def populate_heap(
        self,
        event_t: Callable[..., Any] = event_t,
        heapify: Callable[[list[Any]], None] = heapq.heapify,
    ) -> None:
        """Rebuild the heap from each entry's next due time."""
        heap = []
        for entry in self.schedule.values():
            try:
                is_due, wait = entry.is_due()
            except Exception:
                is_due, wait = self._is_due_failed(entry)
            heap.append(event_t(self._when(entry, 0 if is_due else wait) or 0, PRIORITY, entry))
        heapify(heap)
        self._heap = heap

    def _is_due_failed(self, entry: Any) -> tuple[bool, float]:
        """Log a broken entry and check it again later, so that it does not stop the others."""
        beat.error(
            "beat: cannot compute when entry %s is due; retrying in %s seconds",
            entry.name,
            self.max_interval,
            exc_info=True,
        )
        return False, self.max_interval

    def tick(
        self,
        event_t: Callable[..., Any] = event_t,
        min: Callable[..., Any] = min,
        heappop: Callable[[list[Any]], Any] = heapq.heappop,
        heappush: Callable[[list[Any], Any], None] = heapq.heappush,
    ) -> Any:
        """Send the most overdue entry, if any, and return the seconds until the next tick.

        A return value of 0 means that another entry may be due already.
        """
        if (
            self._heap is None
            or not self.schedules_equal(self.old_schedulers, self.schedule)
            or self._edits != ScheduleEntry._edits
        ):
            self.old_schedulers = copy.copy(self.schedule)
            self._edits = ScheduleEntry._edits
            self.populate_heap()
        heap: list[Any] = self._heap or []
        if not heap:
            return self.max_interval
        event = heap[0]
        entry = event[2]
        try:
            is_due, wait = self.is_due(entry)
        except Exception:
            is_due, wait = self._is_due_failed(entry)
        if heap[0] is not event:  # is_due() changed the schedule
            return min(self._wait_for(heap[0]), self.max_interval)
        heappop(heap)
        if is_due:
            self._confirm_leadership()
            entry = self.reserve(entry)
            self._track_replacement(event[2], entry)
            self.apply_entry(event[2], producer=self.producer)
            heappush(heap, event_t(self._when(entry, wait), event[1], entry))
            return 0
        wait = self.max_interval if wait is None else wait
        heappush(heap, event_t(self._when(entry, wait), event[1], entry))
        if heap[0][2] is not entry and self._wait_for(heap[0]) <= 0:
            return 0
        return min(self.adjust(wait), self.max_interval)

    def _track_replacement(self, old: Any, new: Any) -> None:
        """Keep `old_schedulers` at the schedule's own objects, which are the fastest to compare."""
        known = self.old_schedulers
        if isinstance(known, dict) and known.get(old.name) is old and old == new:
            known[old.name] = new

    def _wait_for(self, event: Any) -> Any:
        """Seconds until an event, by the clock of its entry."""
        return event[0] - self._when(event[2], 0)

    def reserve(self, entry: Any) -> Any:
        """Record that an entry runs now, and return its replacement."""
        new_entry = self.schedule[entry.name] = next(entry)
        return new_entry

    # -- sending -----------------------------------------------------------------------------

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Send an entry's task, and log a failure."""
        beat.info("Scheduler: Sending due task %s (%s)", entry.name, entry.task)
        try:
            result = self.apply_async(entry, producer=producer, advance=False)
        except Exception as exc:
            beat.error("Message Error: %s", exc, exc_info=True)
            return
        if result and hasattr(result, "id"):
            beat.debug("%s sent. id->%s", entry.task, result.id)
        else:
            beat.debug("%s sent.", entry.task)

    def apply_async(
        self, entry: Any, producer: Any = None, advance: bool = True, **kwargs: Any
    ) -> Any:
        """Send an entry's task, after `reserve` if ``advance`` is set. Raises `SchedulingError`."""
        self._confirm_leadership()  # again: connecting takes time, and subclasses override `tick`
        if advance:
            entry = self.reserve(entry)
        task = self.app.tasks.get(entry.task)
        try:
            args = _evaluate_entry_args(entry.args)
            task_kwargs = _evaluate_entry_kwargs(entry.kwargs)
            options = {**self._options(entry), "producer": producer}
            with self._broker_calls.call():
                if task is not None:
                    return task.apply_async(args, task_kwargs, **options)
                return self.send_task(entry.task, args, task_kwargs, **options)
        except Exception as exc:
            message = f"Couldn't apply scheduled task {entry.name}: {exc}"
            raise SchedulingError(message).with_traceback(sys.exc_info()[2]) from exc
        finally:
            self._tasks_since_sync += 1
            if self._term is not None:
                self._term.after_send(entry)
            if self.should_sync():
                self._do_sync()

    def _confirm_leadership(self) -> None:
        """With ``taskmq_beat_leader``, abandon the tick unless this beat still leads."""
        if self._term is not None:
            self._term.before_send()

    def _options(self, entry: Any) -> dict[str, Any]:
        return dict(entry.options or {})

    def send_task(self, *args: Any, **kwargs: Any) -> Any:
        """Send a task that is not registered in this process."""
        return self.app.send_task(*args, **kwargs)

    # -- persistence -------------------------------------------------------------------------

    def should_sync(self) -> bool:
        """Whether it is time to save the schedule."""
        is_overdue = self._last_sync is None or time.monotonic() - self._last_sync > self.sync_every
        has_enough_tasks = self.sync_every_tasks and self._tasks_since_sync >= self.sync_every_tasks
        return bool(is_overdue or has_enough_tasks)

    def _do_sync(self) -> None:
        try:
            beat.debug("beat: Synchronizing schedule...")
            self.sync()
        finally:
            self._last_sync = time.monotonic()
            self._tasks_since_sync = 0

    def sync(self) -> None:
        """Save the schedule; for subclasses."""

    def close(self) -> None:
        """Save the schedule and release the broker connection, even if saving fails."""
        _run_all((self.sync, self._release))

    def _release(self) -> None:
        connection = vars(self).pop("connection", None)
        vars(self).pop("producer", None)
        if connection is not None:
            try:
                connection.release()
            except connection.connection_errors + connection.channel_errors as exc:
                beat.debug("beat: the broker connection was already closed: %r", exc)

    # -- the broker --------------------------------------------------------------------------

    @cached_property
    def _broker_calls(self) -> BrokerCalls:
        return BrokerCalls()

    @cached_property
    def connection(self) -> Any:
        """A kombu connection, for subclasses that publish directly."""
        return self.app.connection_for_write()

    @cached_property
    def producer(self) -> Any:
        """A producer on `connection`; ``None`` for a store that kombu does not know."""
        if not carries_control(self.app.conf.broker_write_url):
            return None
        producer = self.Producer(self._ensure_connected(), auto_declare=False)
        if broker_of(self.app.conf).needs_socket_management:
            close_idle_sockets(producer.channel, keep_one=True)
        return producer

    def _ensure_connected(self) -> Any:
        """Return `connection` once it is connected."""

        def failed(exc: Exception, interval: float) -> None:
            self._broker_calls.retrying()
            delay = humanize_seconds(interval, "in", " ")
            beat.error("beat: Connection error: %s. Trying again %s...", exc, delay)

        retries = self.app.conf.broker_connection_max_retries
        with self._broker_calls.call():
            return self.connection.ensure_connection(failed, retries)


def _run_all(steps: Iterable[Callable[[], None]]) -> None:
    """Run every step despite errors. The first error is raised, and later ones are logged."""
    first: Exception | None = None
    for step in steps:
        try:
            step()
        except Exception as exc:
            if first is None:
                first = exc
            else:
                beat.error("beat: error while closing: %r", exc, exc_info=True)
    if first is not None:
        raise first


Scheduler.__module__ = "celery.beat"
