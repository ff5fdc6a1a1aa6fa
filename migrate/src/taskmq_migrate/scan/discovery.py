"""Find the files of a project, and filter those that rules may apply to."""

from __future__ import annotations

import fnmatch
import os
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from pathlib import Path

from taskmq_migrate.model import Kind
from taskmq_migrate.problems import Refused
from taskmq_migrate.rule import AnyRule
from taskmq_migrate.text.kinds import kind_of
from taskmq_migrate.text.textcoding import searchable

__all__ = ["Filter", "find_files", "is_git_tree", "read", "read_text"]

SKIPPED = frozenset(
    {".eggs", ".git", ".hg", ".mypy_cache", ".nox", ".pytest_cache", ".ruff_cache", ".semgrep"}
    | {".svn", ".taskmq-migrate", ".tox", "__pycache__", "node_modules", "site-packages"}
)
MAX_SHEBANG_BYTES = 80
MAX_TEXT_BYTES = 500_000


def is_git_tree(root: Path) -> bool:
    """Whether a folder belongs to a git checkout."""
    return any((each / ".git").exists() for each in (root, *root.parents))


def find_files(root: Path, paths: Sequence[Path], exclude: Iterable[str] = ()) -> Iterator[str]:
    """The files below ``paths``, relative to ``root``, sorted; raises `Refused`.

    In a git checkout, ignored files are skipped unless they are named explicitly. Links are never
    followed.
    """
    patterns = list(exclude)
    found: set[str] = set()
    for path in paths:
        if not path.exists():
            raise Refused(f"{path} does not exist: name a file or folder of the project")
        if path.is_dir():
            found.update(_inside(root, path))
        else:
            found.add(_relative(root, path))
    for name in sorted(found):
        if not any(_matches(name, each) for each in patterns):
            yield name


def read(path: Path) -> bytes:
    """The content of a file; empty if it cannot be read, which the rewriting reports."""
    try:
        return path.read_bytes()
    except OSError:
        return b""


def read_text(path: Path) -> str:
    """The text of a file to search in; empty for binary files and large data files."""
    is_data = path.suffix != ".py" and path.is_file() and path.stat().st_size > MAX_TEXT_BYTES
    raw = b"" if is_data else searchable(read(path))
    return "" if b"\0" in raw else raw.decode(errors="replace").replace("\r\n", "\n")


def _relative(root: Path, path: Path) -> str:
    try:
        return path.resolve().relative_to(root.resolve()).as_posix()
    except ValueError:
        raise Refused(f"{path} is outside {root}: run from a folder that holds both") from None


def _matches(name: str, pattern: str) -> bool:
    pattern = pattern.rstrip("/")
    return fnmatch.fnmatch(name, pattern) or fnmatch.fnmatch(name, f"{pattern}/*")


def _inside(root: Path, folder: Path) -> Iterator[str]:
    listed = _listed_by_git(folder) if is_git_tree(folder.resolve()) else None
    names = listed if listed is not None else _walked(folder)
    prefix = _relative(root, folder)
    for name in names:
        yield name if prefix == "." else f"{prefix}/{name}"


def _listed_by_git(folder: Path) -> list[str] | None:
    """The files that git tracks or would track; None if git cannot list them."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    try:
        run = subprocess.run(command, cwd=folder, capture_output=True, check=True)  # git is on PATH
    except (OSError, subprocess.CalledProcessError):
        return None
    names = [os.fsdecode(each) for each in run.stdout.split(b"\0") if each]
    kept = [each for each in names if SKIPPED.isdisjoint(each.split("/")[:-1])]
    return [each for each in kept if _is_regular_file(folder / each)] or None


def _is_regular_file(path: Path) -> bool:
    return path.is_file() and not path.is_symlink()


def _walked(folder: Path) -> Iterator[str]:
    for current, folders, files in os.walk(folder):
        here = Path(current)
        folders[:] = sorted(
            each
            for each in folders
            if each not in SKIPPED and not (here / each / "pyvenv.cfg").exists()
        )
        for name in sorted(files):
            if _is_regular_file(here / name):
                yield (here / name).relative_to(folder).as_posix()


@cache
def _shortest(words: frozenset[bytes]) -> list[bytes]:
    """Without the words that contain another, which add nothing."""
    kept: list[bytes] = []
    for word in sorted(words, key=len):
        if not any(map(word.__contains__, kept)):
            kept.append(word)
    return kept


class Filter:
    """A fast check on a file's bytes, without parsing: whether any of the rules could apply."""

    def __init__(self, rules: Iterable[AnyRule]) -> None:
        words: dict[Kind, set[bytes]] = {}
        for rule in rules:
            for kind in rule.kinds:
                words.setdefault(kind, set()).update(each.encode() for each in rule.words)
        self._words = {kind: _shortest(frozenset(found)) for kind, found in words.items()}

    def wants(self, kind: Kind, raw: bytes) -> bool:
        return any(word in raw for word in self._words.get(kind, ()))

    def candidate(self, root: Path, name: str) -> tuple[Kind | None, bytes]:
        """The kind and `searchable` content of a file. The kind is None if no rule could apply."""
        kind = kind_of(name)
        if kind is None:
            if "." in name.rpartition("/")[2]:
                return None, b""
            with (root / name).open("rb") as file:
                kind = kind_of(name, file.readline(MAX_SHEBANG_BYTES))
            if kind is None:
                return None, b""
        if kind not in self._words and kind is not Kind.ENV:  # It may show the broker.
            return None, b""
        return kind, searchable((root / name).read_bytes())
