"""Find a project's relevant files and gather their facts, in one process or several."""

from __future__ import annotations

import multiprocessing
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache, partial
from pathlib import Path, PurePosixPath
from typing import Protocol, TypeVar

from .engine import open_document
from .facts import Facts, ModuleFacts
from .gather import gather
from .model import Kind
from .problems import Unreadable
from .pythonfile import PythonFile
from .textcoding import decode

__all__ = ["Progress", "Spread", "gather_facts", "process_pool", "read", "silent"]

T = TypeVar("T")
R = TypeVar("R")
CHUNK = 50
SINGLE_PROCESS_LIMIT = 24
"""Up to this many files, one process finishes before a second one would have started."""


Progress = Callable[[str, int, int], None]


def silent(what: str, done: int, total: int) -> None:
    """A progress callback that does nothing."""


class Spread(Protocol):
    """Maps a function over files and yields the results in order. An item is a path, or a tuple
    that starts with one."""

    def __call__(self, work: Callable[[T], R], items: Sequence[T]) -> Iterable[R]: ...


@contextmanager
def process_pool(jobs: int, files: int) -> Iterator[Spread]:
    """A `Spread` in this process, or over ``jobs`` others."""
    if jobs <= 1 or files <= SINGLE_PROCESS_LIMIT:
        yield lambda work, items: map(work, items)
        return
    context = multiprocessing.get_context("spawn")
    pools = [ProcessPoolExecutor(1, mp_context=context) for _ in range(jobs)]
    owners: dict[object, int] = {}

    def spread(work: Callable[[T], R], items: Sequence[T]) -> Iterator[R]:
        # A file always goes to the same process, which may still have its syntax tree.
        paths = [item[0] if isinstance(item, tuple) else item for item in items]
        places = [owners.setdefault(path, len(owners) % jobs) for path in paths]
        shares = [
            [item for item, at in zip(items, places, strict=True) if at == n] for n in range(jobs)
        ]
        results = [
            pool.map(work, share, chunksize=CHUNK)
            for pool, share in zip(pools, shares, strict=True)
        ]
        return (next(results[at]) for at in places)

    try:
        yield spread
    finally:
        for pool in pools:
            pool.shutdown(cancel_futures=True)


def gather_facts(
    root: Path,
    python: list[str],
    rest: list[str],
    spread: Spread,
    progress: Progress,
) -> tuple[Facts, list[str]]:
    """The facts, and the files that were found relevant because of them.

    A file that never mentions Celery may still use another file's app, so it is read if it imports
    from a module that has one.
    """
    modules: list[ModuleFacts] = []
    wave, more = python, list[str]()
    while wave:
        fresh: list[ModuleFacts] = []
        for number, found in enumerate(spread(partial(_gather, root), wave)):
            progress("gathering facts", number, len(wave))
            if found is not None:
                fresh.append(found)
        modules += fresh
        facts = Facts(modules)
        offers = [(_stem(each), names) for each in fresh if (names := _offers(facts, each))]
        stems = frozenset(stem for stem, _ in offers)
        names = frozenset[str]().union(*(names for _, names in offers))
        wave = [name for name in rest if _may_use(stems, names, read(root / name))]
        taken = set(wave)
        rest = [name for name in rest if name not in taken]
        more += wave
    return Facts(modules), more


def _offers(facts: Facts, module: ModuleFacts) -> frozenset[str]:
    """The apps, tasks and task classes that others could import from a module."""
    found = []
    for name in module.names:
        full = f"{module.module}.{name}"
        if facts.is_app(full) or facts.is_task(full) or facts.is_task_class(full):
            found.append(name)
    return frozenset(found)


def _stem(module: ModuleFacts) -> str:
    return module.module.rpartition(".")[2]


def _may_use(stems: frozenset[str], names: frozenset[str], text: bytes) -> bool:
    """Whether a file imports from a module with an app or tasks, and mentions one of their
    names."""
    return bool(
        stems and names and _importing(stems).search(text) and _mentioning(names).search(text)
    )


@lru_cache(maxsize=4)
def _importing(stems: frozenset[str]) -> re.Pattern[bytes]:
    one_of = b"|".join(re.escape(each.encode()) for each in sorted(stems))
    return re.compile(
        rb"(?m)^\s*(?:from\s+[\w.]*\b(?:%s)\s+import|(?:from|import)\s.*\b(?:%s)\b)"
        % (one_of, one_of)
    )


@lru_cache(maxsize=4)
def _mentioning(names: frozenset[str]) -> re.Pattern[bytes]:
    return re.compile(rb"\b(?:%s)\b" % b"|".join(each.encode() for each in sorted(names)))


def read(path: Path) -> bytes:
    """The content of a file; empty if it cannot be read, which the rewriting reports."""
    try:
        return path.read_bytes()
    except OSError:
        return b""


def _gather(root: Path, name: str) -> ModuleFacts | None:
    """The facts of one file; None where it cannot be read, which the rewriting reports."""
    try:
        text, _ = decode(read(root / name), Kind.PYTHON)
        file = open_document(name, Kind.PYTHON, text, Facts())
    except Unreadable:
        return None
    if not isinstance(file, PythonFile):
        return None
    file.keep_syntax()
    return replace(gather(file), depth=_depth(root, name))


def _depth(root: Path, name: str) -> int:
    """The minimum number of parts in a module's name, from its enclosing packages."""
    path = PurePosixPath(name)
    depth = 0 if path.name == "__init__.py" else 1
    folder = path.parent
    while (root / folder / "__init__.py").exists():
        depth += 1
        if folder == folder.parent:
            break
        folder = folder.parent
    return max(depth, 1)
