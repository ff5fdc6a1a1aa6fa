"""The cluster's state, built from events: workers, tasks, and which task runs where.

>>> state = app.events.State()
>>> receiver = app.events.Receiver(connection, handlers={"*": state.event})
>>> receiver.capture(limit=None, timeout=None)

Events may arrive late and out of order. Tasks are ordered by the workers' logical clock, and a late
event adds fields to a task without reverting its state.
"""

from __future__ import annotations

import threading
from bisect import insort
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from typing import Any, ClassVar
from warnings import warn
from weakref import WeakSet, ref

from kombu.clocks import timetuple
from kombu.utils.functional import LRUCache

from celery import states
from taskmq.base.late_binding import time

__all__ = ("State", "Task", "Worker", "heartbeat_expires")

HEARTBEAT_EXPIRE_WINDOW = 200
"""A worker counts as dead after this percentage of its heartbeat interval."""
HEARTBEAT_DRIFT_MAX = 16
"""The clock drift between two machines, in seconds, above which a warning is issued."""

DRIFT_WARNING = (
    "Substantial drift from {}: its clock differs from this host's by {} seconds (sent at {}, "
    "received at {}); synchronize both with NTP"
)
MAX_DRIFT_WARNINGS = 1000

TASK_EVENT_TO_STATE = {
    "sent": states.PENDING,
    "received": states.RECEIVED,
    "started": states.STARTED,
    "failed": states.FAILURE,
    "retried": states.RETRY,
    "succeeded": states.SUCCESS,
    "revoked": states.REVOKED,
    "rejected": states.REJECTED,
}

UNKNOWN: Any = None
"""The value of an attribute that no event has set."""

_drifting = LRUCache(limit=MAX_DRIFT_WARNINGS)


def heartbeat_expires(
    timestamp: Any,
    freq: Any = 60,
    expire_window: Any = 200,
    Decimal: type = Decimal,  # noqa: N803  # Celery's name
    float: Callable[[Any], Any] = float,
    isinstance: Callable[..., bool] = isinstance,
) -> Any:
    """The time at which a worker last seen at ``timestamp`` counts as dead. ``freq`` is its
    heartbeat interval in seconds."""
    exact = [float(value) if isinstance(value, Decimal) else value for value in (timestamp, freq)]
    return exact[0] + exact[1] * expire_window / 100


def _warn_drift(hostname: str | None, drift: float, received: float, sent: float) -> None:
    """Warn about clock drift, once per worker."""
    if hostname not in _drifting:
        _drifting[hostname] = True
        warn(DRIFT_WARNING.format(hostname, drift, sent, received), stacklevel=4)


class _KeyedIdentity:
    """Compares and hashes by the attribute that ``_key`` names."""

    _key: ClassVar[str]

    def __eq__(self, other: object) -> bool:
        if isinstance(other, type(self)):
            return bool(getattr(self, self._key) == getattr(other, self._key))
        return NotImplemented

    def __hash__(self) -> int:
        return hash(getattr(self, self._key))


class Worker(_KeyedIdentity):
    """The state of one worker. Every field of its events becomes an attribute.

    ``heartbeats`` holds the local times of its latest events.
    """

    _key = "hostname"
    _fields = (
        "hostname",
        "pid",
        "freq",
        "heartbeats",
        "clock",
        "active",
        "processed",
        "loadavg",
        "sw_ident",
        "sw_ver",
        "sw_sys",
    )
    heartbeat_max = 4
    expire_window = HEARTBEAT_EXPIRE_WINDOW
    hostname: str | None
    pid: int | None
    freq: float
    heartbeats: list[float]
    clock: int

    def __init__(
        self,
        hostname: str | None = None,
        pid: int | None = None,
        freq: float = 60,
        heartbeats: list[float] | None = None,
        clock: int = 0,
        active: int | None = None,
        processed: int | None = None,
        loadavg: Any = None,
        sw_ident: str | None = None,
        sw_ver: str | None = None,
        sw_sys: str | None = None,
    ) -> None:
        activity = (freq, [] if heartbeats is None else heartbeats, clock or 0, active, processed)
        system = (loadavg, sw_ident, sw_ver, sw_sys)
        vars(self).update(zip(self._fields, (hostname, pid, *activity, *system), strict=True))

    def event(
        self,
        type_: str | None,
        timestamp: float | None = None,
        local_received: float | None = None,
        fields: Mapping[str, Any] | None = None,
    ) -> None:
        """Apply a ``worker-<type_>`` event. Times are epoch seconds."""
        vars(self).update(fields or {})
        if type_ == "offline":
            self.heartbeats[:] = []
            return
        if not local_received or not timestamp:
            return
        drift = abs(int(local_received) - int(timestamp))
        if drift > HEARTBEAT_DRIFT_MAX:
            _warn_drift(self.hostname, drift, local_received, timestamp)
        insort(self.heartbeats, local_received)
        del self.heartbeats[: -self.heartbeat_max]

    def update(self, f: Mapping[str, Any], **kw: Any) -> None:
        """Set attributes."""
        vars(self).update(f, **kw)

    @property
    def status_string(self) -> str:
        return "ONLINE" if self.alive else "OFFLINE"

    @property
    def heartbeat_expires(self) -> float:
        """The time at which the worker counts as dead, in epoch seconds."""
        at: float = heartbeat_expires(self.heartbeats[-1], self.freq, self.expire_window)
        return at

    @property
    def alive(self) -> bool:
        """Whether its last heartbeat is recent enough."""
        return bool(self.heartbeats) and time() < self.heartbeat_expires

    @property
    def id(self) -> str:
        return f"{self.hostname}.{self.pid}"

    def __repr__(self) -> str:
        return f"<Worker: {self.hostname} ({self.status_string} clock:{self.clock})>"

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), tuple(getattr(self, name) for name in self._fields)


class Task(_KeyedIdentity):
    """The state of one task. Every field of its events becomes an attribute.

    ``received``, ``started`` and the other event names hold each event's time in epoch seconds, and
    ``timestamp`` that of the latest. ``worker`` is a `Worker`; ``client`` names the process that
    sent the task.
    """

    _key = "uuid"
    _fields = (
        "uuid",
        "name",
        "state",
        "received",
        "sent",
        "started",
        "rejected",
        "succeeded",
        "failed",
        "retried",
        "revoked",
        "args",
        "kwargs",
        "eta",
        "expires",
        "retries",
        "worker",
        "result",
        "exception",
        "timestamp",
        "runtime",
        "traceback",
        "exchange",
        "routing_key",
        "clock",
        "client",
        "root",
        "root_id",
        "parent",
        "parent_id",
        "children",
    )
    _info_fields = (
        "args",
        "kwargs",
        "retries",
        "result",
        "eta",
        "runtime",
        "expires",
        "exception",
        "exchange",
        "routing_key",
        "root_id",
        "parent_id",
    )
    merge_rules: ClassVar[dict[str, tuple[str, ...]]] = {
        states.RECEIVED: (
            "name",
            "args",
            "kwargs",
            "parent_id",
            "root_id",
            "retries",
            "eta",
            "expires",
        ),
    }
    """By state, the fields that a late event may set. For other states it may set all."""

    name = received = sent = started = rejected = succeeded = failed = retried = revoked = UNKNOWN
    args = kwargs = eta = expires = retries = worker = result = exception = timestamp = UNKNOWN
    runtime = traceback = exchange = routing_key = root_id = parent_id = client = UNKNOWN
    state = states.PENDING
    clock = 0

    def __init__(
        self,
        uuid: str | None = None,
        cluster_state: Any = None,
        children: Iterable[Any] | None = None,
        **kwargs: Any,
    ) -> None:
        self.uuid = uuid
        self.cluster_state = cluster_state
        # All references to tasks are weak, so that State.tasks alone limits their number.
        known_tasks = getattr(cluster_state, "tasks", {})
        known = [known_tasks.get(child) for child in children or ()]
        self.children: WeakSet[Any] = WeakSet(child for child in known if child is not None)
        vars(self).update(kwargs)

    def event(
        self,
        type_: str,
        timestamp: float | None = None,
        local_received: float | None = None,
        fields: Mapping[str, Any] | None = None,
        precedence: Callable[[str], int] = states.precedence,
        setattr: Callable[..., None] = setattr,
        task_event_to_state: Callable[[str], str | None] = TASK_EVENT_TO_STATE.get,
        RETRY: str = states.RETRY,  # noqa: N803  # Celery's name
    ) -> None:
        """Apply a ``task-<type_>`` event. Times are epoch seconds."""
        known: Any = task_event_to_state(type_)
        state: str = known or type_.upper()
        updates = dict(fields or {})
        if known is not None:
            setattr(self, type_, timestamp)
        late = precedence(state) > precedence(self.state)
        if late and RETRY not in (state, self.state):
            rule = self.merge_rules.get(state)
            if rule is not None:
                updates = {name: value for name, value in updates.items() if name in rule}
            updates.pop("timestamp", None)
        else:
            updates.update(state=state, timestamp=timestamp)
        vars(self).update(updates)

    def info(
        self, fields: Iterable[str] | None = None, extra: Iterable[str] | None = None
    ) -> dict[str, Any]:
        """The known values of ``fields`` (by default the most useful ones) and ``extra``."""
        names = [*(self._info_fields if fields is None else fields), *(extra or ())]
        found = {name: getattr(self, name, None) for name in names}
        return {name: value for name, value in found.items() if value is not None}

    def as_dict(self) -> dict[str, Any]:
        """All fields, with related tasks given by id."""
        found = {name: getattr(self, name) for name in self._fields}
        found["children"] = [child.uuid for child in self.children]
        for name in ("parent", "root"):
            found[name] = getattr(found[name], "uuid", None)
        return found

    @property
    def id(self) -> str | None:
        return self.uuid

    @property
    def ready(self) -> bool:
        """Whether the task has finished."""
        return self.state in states.READY_STATES

    @property
    def origin(self) -> Any:
        """The source of its events: the worker, or else the client."""
        return self.client if self.worker is None else self.worker.id

    @property
    def parent(self) -> Any:
        """The task that sent this one, if known."""
        return vars(self).get("_parent") or self._related_task(self.parent_id)

    @parent.setter
    def parent(self, task: Any) -> None:
        vars(self)["_parent"] = task

    @property
    def root(self) -> Any:
        """The first task of its workflow, if known."""
        return vars(self).get("_root") or self._related_task(self.root_id)

    @root.setter
    def root(self, task: Any) -> None:
        vars(self)["_root"] = task

    def _related_task(self, uuid: str | None) -> Any:
        return uuid and getattr(self.cluster_state, "tasks", {}).get(uuid)

    def __repr__(self) -> str:
        return f"<Task: {self.name}({self.uuid}) {self.state} clock:{self.clock}>"

    def __reduce__(self) -> tuple[Any, ...]:
        left_out = ("children", "cluster_state", "_parent", "_root")
        known = {name: value for name, value in vars(self).items() if name not in left_out}
        return _restored_task, (type(self), known)


def _restored_task(cls: type[Task], known: dict[str, Any]) -> Task:
    return cls(**known)


class _Index(defaultdict[str, Any]):
    """An index of tasks. ``index[key]`` is a set; ``index(key)`` yields them newest first."""

    def __init__(self, ordered: Callable[..., Iterator[Any]]) -> None:
        super().__init__(WeakSet)
        self._ordered = ordered

    def __call__(
        self, key: str, limit: int | None = None, reverse: bool = True
    ) -> Iterator[tuple[str, Task]]:
        members = self.get(key, ())
        return _first(
            limit, (pair for pair in self._ordered(reverse=reverse) if pair[1] in members)
        )


def _first(limit: int | None, found: Iterable[Any]) -> Iterator[Any]:
    for number, each in enumerate(found, start=1):
        yield each
        if limit and number >= limit:
            return


# Aliases for annotations, because `State` has attributes with these names.
_Worker = Worker
_Task = Task


class State:
    """The most recent ``max_workers_in_memory`` workers and ``max_tasks_in_memory`` tasks.

    ``callback(state, event)`` is called before each event is applied, and ``on_node_join(worker)``
    and ``on_node_leave(worker)`` when a worker joins or leaves. A worker that left is kept as
    offline, unless ``on_node_leave`` is set. The class is thread-safe and picklable. A subclass can
    handle another event group with ``foo_event(subject, event)``.
    """

    Worker = Worker
    Task = Task
    heap_multiplier = 4
    """The average number of events that are kept per task."""

    def __init__(
        self,
        callback: Callable[[State, dict[str, Any]], Any] | None = None,
        workers: Any = None,
        tasks: Any = None,
        taskheap: list[Any] | None = None,
        max_workers_in_memory: int = 5000,
        max_tasks_in_memory: int = 10000,
        on_node_join: Callable[[_Worker], Any] | None = None,
        on_node_leave: Callable[[_Worker], Any] | None = None,
        tasks_by_type: Mapping[str, Iterable[str]] | None = None,
        tasks_by_worker: Mapping[str, Iterable[str]] | None = None,
    ) -> None:
        self.event_callback = callback
        self.max_workers_in_memory = max_workers_in_memory
        self.max_tasks_in_memory = max_tasks_in_memory
        self.on_node_join = on_node_join
        self.on_node_leave = on_node_leave
        self.workers: Any = _lru_cache(max_workers_in_memory, workers)
        self.tasks: Any = _lru_cache(max_tasks_in_memory, tasks)
        self._taskheap: list[Any] = [] if taskheap is None else taskheap
        self._mutex = threading.RLock()
        self.event_count = 0
        self.task_count = 0
        self._seen_types: set[str] = set()
        self._tasks_to_resolve: Any = LRUCache(limit=max_tasks_in_memory)
        known = dict(self.tasks.items())  # a lookup in `tasks` would change the LRU order
        self.tasks_by_type = _Index(self.tasks_by_time)
        self.tasks_by_worker = _Index(self.tasks_by_time)
        for index, given in (
            (self.tasks_by_type, tasks_by_type),
            (self.tasks_by_worker, tasks_by_worker),
        ):
            for key, ids in (given or {}).items():
                index[key].update(known[each] for each in ids if each in known)
        for task in known.values():
            task.cluster_state = self
            self.__add_to_indexes(task)
        if taskheap is None:
            self.rebuild_taskheap()

    # -- applying events ---------------------------------------------------------------------

    def event(self, event: dict[str, Any]) -> Any:
        """Apply an event. Returns ``((worker or task, created), subject)``, or ``None``."""
        with self._mutex:
            self.event_count += 1
            if self.event_callback is not None:
                self.event_callback(self, event)
            group, _, subject = event["type"].partition("-")
            handler = getattr(self, f"{group}_event", None)
            result = handler and handler(subject, event)
            return result and (result, subject)

    def worker_event(self, type_: str, fields: dict[str, Any]) -> tuple[_Worker, bool] | None:
        """Apply a ``worker-<type_>`` event."""
        hostname = fields.get("hostname")
        if hostname is None:
            return None
        with self._mutex:
            is_leaving = type_ == "offline"
            if is_leaving:  # do not register an unknown worker that leaves
                worker, created = self.workers.get(hostname) or self.Worker(hostname), False
            else:
                worker, created = self.get_or_create_worker(hostname)
            worker.event(type_, fields.get("timestamp"), fields.get("local_received"), fields)
            if is_leaving and self.on_node_leave is not None:
                self.workers.pop(hostname, None)
                self.on_node_leave(worker)
            elif (created or type_ == "online") and self.on_node_join is not None:
                self.on_node_join(worker)
            return worker, created

    def task_event(self, type_: str, fields: dict[str, Any]) -> tuple[_Task, bool] | None:
        """Apply a ``task-<type_>`` event."""
        uuid, hostname = fields.get("uuid"), fields.get("hostname")
        if uuid is None or hostname is None:
            return None
        timestamp, received = fields.get("timestamp"), fields.get("local_received")
        with self._mutex:
            task, created = self.get_or_create_task(uuid)
            if type_ == "sent":
                task.client = origin = hostname
            else:
                worker, _ = self.get_or_create_worker(hostname)
                worker.event(None, timestamp, received)
                task.worker, origin = worker, worker.id
                self.tasks_by_worker[hostname].add(task)
            if type_ == "received":
                self.task_count += 1
            task.event(type_, timestamp, received, fields)
            self._insert_event(task, fields.get("clock") or 0, timestamp or 0.0, origin)
            self.__add_to_indexes(task)
            return task, created

    def get_or_create_worker(self, hostname: str, **kwargs: Any) -> tuple[_Worker, bool]:
        """The worker of that name, with these attributes, and whether it is new."""
        worker = self.workers.get(hostname)
        if worker is not None:
            worker.update(kwargs)
            return worker, False
        worker = self.workers[hostname] = self.Worker(hostname, **kwargs)
        return worker, True

    def get_or_create_task(self, uuid: str) -> tuple[_Task, bool]:
        """The task with that id, and whether it is new."""
        task = self.tasks.get(uuid)
        if task is not None:
            return task, False
        task = self.tasks[uuid] = self.Task(uuid, cluster_state=self)
        return task, True

    def _insert_event(self, task: _Task, clock: int, timestamp: float, origin: Any) -> None:
        """Insert an event in logical-clock order, which is usually at the end."""
        insort(self._taskheap, timetuple(clock, timestamp, origin, ref(task)))
        max_events = self.max_tasks_in_memory * self.heap_multiplier
        del self._taskheap[:-max_events]

    def __add_to_indexes(self, task: _Task) -> None:
        """Index a task by its type, and link it to its parent and children."""
        if task.name:
            self._seen_types.add(task.name)
            self.tasks_by_type[task.name].add(task)
        if task.parent_id:
            parent = self.tasks.get(task.parent_id)
            if parent is None:
                self._add_pending_task_child(task)
            else:
                parent.children.add(task)
        waiting = self._tasks_to_resolve.pop(task.uuid, None)
        if waiting is not None:
            task.children.update(waiting)

    def _add_pending_task_child(self, task: _Task) -> None:
        waiting = self._tasks_to_resolve.get(task.parent_id)
        if waiting is None:
            waiting = self._tasks_to_resolve[task.parent_id] = WeakSet()
        waiting.add(task)

    def rebuild_taskheap(self, timetuple: Callable[..., Any] = timetuple) -> None:
        """Rebuild the task order from each task's clock and timestamp."""
        with self._mutex:
            self._taskheap[:] = sorted(
                timetuple(task.clock or 0, task.timestamp or 0.0, task.origin or "", ref(task))
                for task in self.tasks.values()
            )

    # -- clearing ----------------------------------------------------------------------------

    def clear(self, ready: bool = True) -> None:
        """Clear the workers, the counts, and the finished tasks (all tasks if ``ready`` is
        false)."""
        with self._mutex:
            self._clear(ready)

    def clear_tasks(self, ready: bool = True) -> None:
        """Clear the finished tasks, or all tasks if ``ready`` is false."""
        with self._mutex:
            self._clear_tasks(ready)

    def _clear(self, ready: bool = True) -> None:
        self.workers.clear()
        self._clear_tasks(ready)
        self.event_count = self.task_count = 0

    def _clear_tasks(self, ready: bool = True) -> None:
        """Every bulk removal of tasks goes through here; flower overrides it."""
        kept = [task for task in self.tasks.values() if ready and not task.ready]
        self.tasks.clear()
        for task in kept:
            self.tasks[task.uuid] = task
        self.rebuild_taskheap()

    def freeze_while(self, fun: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function while events are blocked. With ``clear_after``, `clear` afterwards."""
        clear_after = kwargs.pop("clear_after", False)
        with self._mutex:
            try:
                return fun(*args, **kwargs)
            finally:
                if clear_after:
                    self.clear()

    # -- queries -----------------------------------------------------------------------------

    def itertasks(self, limit: int | None = None) -> Iterator[tuple[str, _Task]]:
        """Yield ``(id, task)`` pairs in the order of their first events."""
        return _first(limit, [*self.tasks.items()])  # copied, because a lookup changes the order

    def tasks_by_time(
        self, limit: int | None = None, reverse: bool = True
    ) -> Iterator[tuple[str, _Task]]:
        """Yield ``(id, task)`` pairs by their latest event, newest first unless ``reverse`` is
        false."""
        with self._mutex:
            events = list(self._taskheap)
        if reverse:
            events.reverse()
        tasks = (event[3]() for event in events)
        # Keep only the first occurrence of each task.
        seen = dict.fromkeys(task for task in tasks if task is not None)
        return _first(limit, ((task.uuid, task) for task in seen))

    tasks_by_timestamp = tasks_by_time

    def task_types(self) -> list[str]:
        """The names of all tasks seen so far."""
        return sorted(self._seen_types)

    def alive_workers(self) -> Iterator[_Worker]:
        """The workers with a recent heartbeat."""
        return (worker for worker in list(self.workers.values()) if worker.alive)

    def __repr__(self) -> str:
        return f"<State: events={self.event_count} tasks={self.task_count}>"

    def __reduce__(self) -> tuple[Any, ...]:
        with self._mutex:
            indexes = [
                {key: [task.uuid for task in index[key]] for key in index}
                for index in (self.tasks_by_type, self.tasks_by_worker)
            ]
            return type(self), (
                self.event_callback,
                dict(self.workers.items()),
                dict(self.tasks.items()),
                None,
                self.max_workers_in_memory,
                self.max_tasks_in_memory,
                self.on_node_join,
                self.on_node_leave,
                *indexes,
            )


def _lru_cache(limit: int, given: Any) -> Any:
    """An LRU cache with the given contents. An existing one is returned unchanged."""
    if isinstance(given, LRUCache):
        return given
    cache = LRUCache(limit=limit)
    cache.update(given or {})
    return cache
