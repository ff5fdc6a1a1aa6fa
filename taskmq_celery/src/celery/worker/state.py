"""The state of this process's worker: its requests, counts and shutdown flags."""

from __future__ import annotations

import os
import pickle
import platform
import shelve
import sys
import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, MutableSet
from types import ModuleType
from typing import Any, TypeVar

from kombu.serialization import pickle_protocol
from kombu.utils.objects import cached_property

from celery._bridge.execution import tracer
from celery._bridge.execution.tracer import successful_requests
from celery.exceptions import ImproperlyConfigured, WorkerShutdown, WorkerTerminate
from celery.utils.collections import LimitedSet
from celery.utils.shutdown_requests import request_shutdown
from celery.versions import __version__
from taskmq_celery.message import stamp_values

__all__ = (
    "SOFTWARE_INFO",
    "Persistent",
    "active_requests",
    "maybe_shutdown",
    "merge_revoked",
    "reserved_requests",
    "revoked",
    "scheduled_requests",
    "task_accepted",
    "task_ready",
    "task_reserved",
    "task_scheduled",
    "total_count",
)

N = TypeVar("N", int, float)


def revoked_stamp(stamps: dict[str, Any]) -> dict[str, Any] | None:
    """The first of a task's stamps that is revoked, as ``{name: value}``."""
    for name in stamps.keys() & revoked_stamps.keys():
        for value in stamp_values(revoked_stamps[name]) & stamp_values(stamps[name]):
            return {name: value}
    return None


def from_environment(name: str, default: N) -> N:
    """Read a number of the default's type from an environment variable.

    Raises `ImproperlyConfigured` for an invalid value.
    """
    text = os.environ.get(name)
    if text is None:
        return default
    kind = type(default)
    try:
        return kind(text)
    except ValueError:
        raise ImproperlyConfigured(
            f"environment variable {name}: expected {kind.__name__}, got {text!r}"
        ) from None


SOFTWARE_INFO = {"sw_ident": "py-celery", "sw_ver": __version__, "sw_sys": platform.system()}

REVOKES_MAX = from_environment("CELERY_WORKER_REVOKES_MAX", 50_000)
"""How many revoked ids this process remembers, and for how many seconds (`REVOKE_EXPIRES`)."""

REVOKE_EXPIRES = from_environment("CELERY_WORKER_REVOKE_EXPIRES", 10_800.0)
SUCCESSFUL_MAX = from_environment("CELERY_WORKER_SUCCESSFUL_MAX", tracer.SUCCESSFUL_MAX)
successful_requests.limit = SUCCESSFUL_MAX
SUCCESSFUL_EXPIRES = from_environment("CELERY_WORKER_SUCCESSFUL_EXPIRES", 10_800.0)
"""Validated but unused: successful ids are evicted by count only."""

requests: dict[str, Any] = {}
"""All received, unfinished requests, by id."""

scheduled_requests: set[Any] = set()
"""The requests that are waiting for their ETA."""


class Requests(MutableSet[Any]):
    """The requests that a program added, and a live view of the engine's jobs."""

    def __init__(self, requests: Iterable[Any] = ()) -> None:
        self.added = set(requests)
        self.engine_view: Callable[[], list[Any]] = list

    def add(self, value: Any) -> None:
        self.added.add(value)

    def discard(self, value: Any) -> None:
        self.added.discard(value)

    def clear(self) -> None:
        self.added.clear()

    def update(self, requests: Iterable[Any]) -> None:
        self.added.update(requests)

    def copy(self) -> set[Any]:
        return set(self)

    def __contains__(self, value: Any) -> bool:
        return value in self.added or any(request.id == value.id for request in self.engine_view())

    def __iter__(self) -> Iterator[Any]:
        return iter([*self.added, *self.engine_view()])

    def __len__(self) -> int:
        return len(self.added) + len(self.engine_view())


def added_to(requests: Any) -> list[Any]:
    """The requests in a set that the engine does not manage."""
    return list(requests.added if isinstance(requests, Requests) else requests)


reserved_requests, active_requests = Requests(), Requests()
total_count: Counter[str] = Counter()
"""How many tasks were started, by name."""

all_total_count = [0]
revoked = LimitedSet(maxlen=REVOKES_MAX, expires=REVOKE_EXPIRES)
"""The revoked ids that this process has received. The store tracks its own jobs."""

revoked_stamps: dict[str, Any] = {}
"""Revoked stamps by header name, each a value or a list of values."""

should_stop: bool | int | None = None
"""Set to true or an exit code to request a warm shutdown."""

should_terminate: bool | int | None = None
"""Set to true or an exit code to request a cold shutdown."""


def reset_state() -> None:
    """Clear all state, for example between tests."""
    requests.clear()
    scheduled_requests.clear()
    reserved_requests.clear()
    active_requests.clear()
    total_count.clear()
    all_total_count[0] = 0
    successful_requests.clear()
    revoked.clear()
    revoked_stamps.clear()


def maybe_shutdown() -> None:
    """Raise `WorkerTerminate` or `WorkerShutdown` if the worker was asked to stop."""
    if should_terminate is not None and should_terminate is not False:
        raise WorkerTerminate(should_terminate)
    if should_stop is not None and should_stop is not False:
        raise WorkerShutdown(should_stop)


class _Module(ModuleType):
    """Acts on `should_stop` and `should_terminate` when they are assigned, so nothing polls."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name in ("should_stop", "should_terminate"):
            try:
                maybe_shutdown()
            except SystemExit as error:
                request_shutdown(error)


sys.modules[__name__].__class__ = _Module


def record_shutdown(exitcode: int | None) -> None:
    """Show a warm shutdown in `should_stop`, for tasks that poll it; ``None`` clears the flags."""
    global should_stop, should_terminate
    should_stop = exitcode
    if exitcode is None:
        should_terminate = None


def merge_revoked(ids: Any) -> None:
    """Add ids from another worker or an earlier run. They get the current time, because their
    timestamps come from another clock."""
    for each in ids or ():
        revoked.add(each)


def task_scheduled(
    request: Any,
    add_request: Callable[[str, Any], Any] = requests.__setitem__,
    add_scheduled_request: Callable[[Any], Any] = scheduled_requests.add,
) -> None:
    """Record a request with a future ETA, unless it is already reserved or running."""
    if request in reserved_requests or request in active_requests:
        return
    add_request(request.id, request)
    add_scheduled_request(request)


def task_reserved(
    request: Any,
    add_request: Callable[[str, Any], Any] = requests.__setitem__,
    add_reserved_request: Callable[[Any], Any] = reserved_requests.add,
) -> None:
    """Record that a request was received."""
    scheduled_requests.discard(request)
    add_request(request.id, request)
    add_reserved_request(request)


def task_accepted(
    request: Any,
    _all_total_count: list[int] | None = None,
    add_request: Callable[[str, Any], Any] = requests.__setitem__,
    add_active_request: Callable[[Any], Any] = active_requests.add,
    add_to_total_count: Callable[[Any], Any] = total_count.update,
) -> None:
    """Record that a request has started."""
    add_request(request.id, request)
    add_active_request(request)
    add_to_total_count({request.name: 1})
    (all_total_count if _all_total_count is None else _all_total_count)[0] += 1


def task_ready(
    request: Any,
    successful: bool = False,
    remove_request: Callable[..., Any] = requests.pop,
    discard_active_request: Callable[[Any], Any] = active_requests.discard,
    discard_reserved_request: Callable[[Any], Any] = reserved_requests.discard,
) -> None:
    """Record that a request has finished."""
    remove_request(request.id, None)
    scheduled_requests.discard(request)
    discard_active_request(request)
    discard_reserved_request(request)


class Persistent:
    """The ``--statedb`` file, with the revoked ids and the logical clock.

    ``state`` is this module or an equivalent object. The file is loaded immediately, and `save`
    writes it. As in Celery it is a shelf of pickles, so it must be trusted.
    """

    storage: Any = shelve
    protocol: int = pickle_protocol
    compress = staticmethod(zlib.compress)
    decompress = staticmethod(zlib.decompress)
    _is_open = False

    def __init__(self, state: Any, filename: str, clock: Any = None) -> None:
        self.state = state
        self.filename = filename
        self.clock = clock
        self.merge()

    def open(self) -> Any:
        """Open the shelf. Errors from ``shelve.open`` propagate."""
        return self.storage.open(self.filename, protocol=self.protocol, writeback=True)

    @cached_property
    def db(self) -> Any:
        """The shelf, opened when it is first used."""
        opened = self.open()
        self._is_open = True
        return opened

    def merge(self) -> None:
        """Merge the file's contents into the state."""
        self._merge_with(self.db)

    def sync(self) -> None:
        """Write the state to the file."""
        self._sync_with(self.db)
        self.db.sync()

    def save(self) -> None:
        """Write the state and close the file."""
        self.sync()
        self.close()

    def close(self) -> None:
        if self._is_open:
            self.db.close()
            self._is_open = False

    def _merge_with(self, d: Any) -> Any:
        packed = d.get("zrevoked")
        for ids in (d.get("revoked"), packed and pickle.loads(self.decompress(packed))):  # noqa: S301  # the operator's own file
            merge_revoked(ids)
        if self.clock:
            d["clock"] = self.clock.adjust(d.get("clock") or 0)
        return d

    def _sync_with(self, d: Any) -> Any:
        self.state.revoked.purge()
        d.pop("revoked", None)  # the key used by old Celery versions
        d["zrevoked"] = self.compress(self._dumps(self.state.revoked))
        d["clock"] = self.clock.forward() if self.clock else 0
        return d

    def _dumps(self, obj: Any) -> bytes:
        return pickle.dumps(obj, protocol=self.protocol)
