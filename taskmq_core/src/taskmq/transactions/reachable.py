"""Find the database connections that a step or a loop has access to.

The search only lists candidates: their databases say whether anything was written. It follows
references and never calls the application's code.
"""

from __future__ import annotations

import gc
import inspect
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar, copy_context
from functools import lru_cache
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from .drivers import DRIVERS, library_of_class
from .openings import Openings, report_openings

__all__ = ["ConnectionFinder"]

MAX_OBJECTS = 1000
"""The limit of a quick search. Nearer objects come first."""
MAX_LENGTH = 32
"""A quick search takes a longer container for data."""
MAX_ATTRIBUTES = 256
MAX_PATHS = 10_000
CONTAINERS = frozenset({list, tuple, set, frozenset, dict, deque})
CLOSED_PACKAGES = frozenset(
    {
        *("taskmq", "taskmq_celery", "celery", "kombu", "asyncio", "concurrent", "logging"),
        # Their connections are watched in another way, or belong to other jobs.
        *("django", "sqlalchemy", "psycopg_pool", "dbutils"),
    }
)
TASK_MODULE = "taskmq.tasks.task"
"""Its objects are the exception: a task may keep a connection as an attribute."""
LIBRARY_FOLDERS = ("site-packages", "dist-packages")
OUTSIDE_JOB = frozenset(
    {"taskmq.execution.executor", "taskmq.execution.batches", "celery.app.trace", "asyncio.events"}
)
"""The modules whose frames call a job."""


class ConnectionFinder:
    """The searches of one run. A process's first from each place in the code is complete. The
    others are quick: they have limits, except along the paths that have led to a connection. If a
    quick one misses a connection that the run has just opened, a complete one follows."""

    def __init__(self) -> None:
        self.openings = Openings()
        self._paths = _shared_paths()

    def find(self, inputs: Iterable[object]) -> list[object]:
        """The connections that the inputs, the running job's stack or its context variables refer
        to, directly or not."""
        frames, inputs = list(_job_frames(sys._getframe(1))), list(inputs)
        if not (drivers := report_openings()):  # the others report their statements
            return _Search(self._paths, is_complete=False).run(inputs, frames)
        functions = (each.__code__ for each in inputs if type(each) is FunctionType)
        place = (*((id(each.f_code), each.f_lasti) for each in frames), *map(id, functions))
        place += (drivers,)  # one that was imported since has not reported its openings
        opened = set(map(id, self.openings.take()))
        if place in self._paths.places:
            found = _Search(self._paths, is_complete=False).run(inputs, frames)
            if opened.issubset(map(id, found)):
                return found
        self._paths.places.add(place)
        return _Search(self._paths, is_complete=True).run(inputs, frames)


class _Paths:
    """What has led to connections. It keeps no object alive. A reused id only widens a search."""

    def __init__(self) -> None:
        self.ids: set[int] = set()
        self.names: set[str] = set()
        self.places: set[object] = set()
        """The places in the code from which a complete search was made."""


_paths = _Paths()


def _shared_paths() -> _Paths:
    """The paths of this process. Short-lived objects add their ids, so it starts over at times."""
    global _paths
    if len(_paths.ids) + len(_paths.places) > MAX_PATHS:
        _paths = _Paths()
    return _paths


class _Search:
    """Of a module or a class, it follows only the names that the code on its way uses. A quick
    search reads the application's code, and of an installed library only the objects."""

    def __init__(self, paths: _Paths, *, is_complete: bool) -> None:
        self._paths, self._is_complete = paths, is_complete
        self._names = set(paths.names)
        self._new_names: set[str] = set()
        self._namespaces: list[tuple[object, Mapping[str, object]]] = []
        self._packages_on_stack: set[str] = set()
        self._seen: list[object] = []
        self._holders: dict[int, object] = {}
        """By the id of each object in `_seen`: the one that has referred to it."""

    def run(self, inputs: Iterable[object], frames: Iterable[FrameType]) -> list[object]:
        roots = [*inputs, *self._stack(frames), *copy_context().values()]
        found, holders, known = [], self._holders, self._paths.ids
        level: list[tuple[object, Iterable[object]]] = [(None, roots)]
        while level:
            following: list[tuple[object, Iterable[object]]] = []
            for holder, values in level:
                for value in filter(gc.is_tracked, values):
                    if (key := id(value)) in holders:
                        continue
                    holders[key] = holder
                    self._seen.append(value)
                    kind: type = type(value)  # `isinstance` would evaluate a lazy object
                    is_unlimited = self._is_complete or key in known
                    if library_of_class(kind) is not None:
                        found.append(value)
                    elif is_unlimited or len(holders) < MAX_OBJECTS:
                        following.append((value, self._references(value, kind, is_unlimited)))
            level = following + self._newly_named()
        for connection in found:
            self._remember(connection)
        return found

    def _remember(self, value: object) -> None:
        while (holder := self._holders[id(value)]) is not None:
            self._paths.ids.add(id(holder))
            for owner, namespace in self._namespaces:
                if owner is holder:
                    names = namespace.keys() & self._names
                    self._paths.names |= {each for each in names if namespace.get(each) is value}
            value = holder

    def _stack(self, frames: Iterable[FrameType]) -> Iterator[object]:
        for frame in frames:
            package = _package_of(frame.f_globals.get("__name__"))
            if package not in CLOSED_PACKAGES and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
                self._packages_on_stack.add(package)
                yield from _local_values(frame)
                yield from self._globals(frame.f_code, frame.f_globals)

    def _references(self, value: Any, kind: type, is_unlimited: bool) -> Iterable[object]:
        if kind is FunctionType:
            bound = [*(value.__closure__ or ()), *(value.__defaults__ or ())]
            if self._reads(value.__module__, is_unlimited):
                bound += self._globals(value.__code__, value.__globals__)
            return bound
        if kind is ModuleType:
            is_read = self._reads(vars(value).get("__name__"), is_unlimited)
            return self._open(value, vars(value)) if is_read else ()
        if type in kind.__mro__:
            bases = [each for each in value.__mro__ if self._reads(each.__module__, is_unlimited)]
            return [each for base in bases for each in self._open(value, vars(base))]
        if kind is ContextVar:
            return (value.get(None),)
        length, read = _reader_of(kind)
        return read(value) if is_unlimited or length(value) <= MAX_LENGTH else ()

    def _newly_named(self) -> list[tuple[object, Iterable[object]]]:
        """The values in the namespaces seen so far, of the names added since the last call."""
        names, self._new_names = self._new_names, set()
        return [
            (owner, [each.get(name) for name in shared])
            for owner, each in self._namespaces
            if (shared := each.keys() & names)
        ]

    def _open(self, owner: object, namespace: Mapping[str, object]) -> list[object]:
        self._namespaces.append((owner, namespace))
        return [namespace.get(name) for name in namespace.keys() & self._names]

    def _globals(self, code: CodeType, variables: dict[str, object]) -> list[object]:
        names = _names_in(code)
        self._new_names |= names - self._names
        self._names |= names
        return [variables[name] for name in names if name in variables]

    def _reads(self, module: object, is_unlimited: bool) -> bool:
        package = _package_of(module)
        if package in self._packages_on_stack:
            return True
        is_closed = package in sys.stdlib_module_names or package in CLOSED_PACKAGES
        return not is_closed and (is_unlimited or not _is_installed(package))


def _job_frames(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None and frame.f_globals.get("__name__") not in OUTSIDE_JOB:
        yield frame
        frame = frame.f_back


@lru_cache(maxsize=1024)
def _reader_of(kind: type) -> tuple[Callable[[Any], int], Callable[[Any], Iterable[object]]]:
    """The functions that count the entries of an object of this class, and list its references."""
    is_closed = _package_of(kind.__module__) in CLOSED_PACKAGES and kind.__module__ != TASK_MODULE
    # A driver's pool also lists the connections that other jobs are using.
    is_pool = any(
        _package_of(base.__module__) in DRIVERS and "Pool" in base.__name__ for base in kind.__mro__
    )
    if is_closed or is_pool or issubclass(kind, CodeType | FrameType):
        return lambda _: 0, lambda _: ()
    if issubclass(kind, threading.local):  # only this thread's
        read = threading.local.__getattribute__
        return lambda _: 0, lambda value: [kind, *read(value, "__dict__").values()]
    if base := next((each for each in kind.__mro__ if each in CONTAINERS), None):
        return vars(base)["__len__"], gc.get_referents
    return lambda _: 0, _attributes


def _attributes(value: object) -> Iterator[object]:
    """Reading ``__dict__`` instead would evaluate a proxy."""
    for each in gc.get_referents(value):
        if type(each) is dict and len(each) <= MAX_ATTRIBUTES:
            yield from gc.get_referents(each)
        else:
            yield each


def _local_values(frame: FrameType) -> list[object]:
    variables = frame.f_locals
    values = list(variables.values())
    # Before Python 3.13 the frame keeps this copy, which would keep deleted variables alive. The
    # function itself has the same dict if it has called locals().
    if type(variables) is dict and sys.getrefcount(variables) <= 3:
        variables.clear()
    return values


@lru_cache(maxsize=1024)
def _names_in(code: CodeType) -> frozenset[str]:
    inner = (_names_in(each) for each in code.co_consts if type(each) is CodeType)
    return frozenset(code.co_names).union(*inner)


@lru_cache(maxsize=1024)
def _package_of(module: object) -> str:
    return str(module).partition(".")[0]


@lru_cache(maxsize=1024)
def _is_installed(package: str) -> bool:
    file = getattr(sys.modules.get(package), "__dict__", {}).get("__file__") or ""
    return any(folder in file for folder in LIBRARY_FOLDERS)
