"""Find a project's relevant files and gather their facts, in one process or several."""

from __future__ import annotations

import gc
import multiprocessing
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Protocol, TypeVar

from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.index.facts import Facts, ModuleFacts
from taskmq_migrate.model import Kind
from taskmq_migrate.native.decorators import form_of
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unreadable
from taskmq_migrate.text.textcoding import decode

from .discovery import read
from .gather import gather
from .related import UnreadFiles, package_depth

__all__ = ["Progress", "Spread", "decorator_forms", "gather_facts", "process_pool", "silent"]

T = TypeVar("T")
R = TypeVar("R")
CHUNK = 50
OBJECTS_PER_COLLECTION = 1_000_000
SINGLE_PROCESS_LIMIT = 24
"""Up to this many files, one process finishes before a second one would have started."""


Progress = Callable[[str, int, int], None]


def silent(what: str, done: int, total: int) -> None:
    """A progress callback that does nothing."""


class Spread(Protocol):
    """Maps a function over files and yields the results in order. An item is a path, or a tuple
    that starts with one."""

    def __call__(self, work: Callable[[T], R], items: Sequence[T]) -> Iterable[R]: ...


def _collect_rarely() -> None:
    """Syntax trees are millions of long-lived objects, which each collection would scan again."""
    gc.set_threshold(OBJECTS_PER_COLLECTION)


@contextmanager
def process_pool(jobs: int, files: int) -> Iterator[Spread]:
    """A `Spread` in this process, or over ``jobs`` others."""
    if jobs <= 1 or files <= SINGLE_PROCESS_LIMIT:
        before = gc.get_threshold()
        _collect_rarely()
        try:
            yield lambda work, items: map(work, items)
        finally:
            gc.set_threshold(*before)
        return
    context = multiprocessing.get_context("spawn")
    pools = [ProcessPoolExecutor(1, context, _collect_rarely) for _ in range(jobs)]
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
    texts: Sequence[ModuleFacts],
    spread: Spread,
    progress: Progress,
) -> tuple[Facts, list[str]]:
    """The facts, and the files among ``rest`` that were found relevant because of them.
    ``texts`` are the facts of the files that are not Python."""
    modules: list[ModuleFacts] = []
    unread = UnreadFiles(root, rest)
    wave, more = python, list[str]()
    while True:
        for number, found in enumerate(spread(partial(_gather, root), wave), 1):
            progress("gathering facts", number, len(wave))
            if found is not None:
                modules.append(found)
        facts = Facts([*modules, *texts])
        if not (wave := unread.take_related(facts)):
            return facts, more
        more += wave


def decorator_forms(root: Path, facts: Facts) -> Iterator[DecoratorForm]:
    """Describe the project's own task decorators."""
    for path, name in facts.own_decorators:
        try:
            text, _ = decode(read(root / path), Kind.PYTHON)
            yield form_of(PythonFile(path, text, facts), name)
        except Unreadable:  # It has changed since its facts were gathered.
            continue


def _gather(root: Path, name: str) -> ModuleFacts | None:
    """The facts of one file; None where it cannot be read, which the rewriting reports."""
    try:
        text, _ = decode(read(root / name), Kind.PYTHON)
        file = PythonFile(name, text, Facts(skips_tests=True))
        file.keep_syntax()
        return gather(file, package_depth(root, name))
    except Unreadable:
        return None
