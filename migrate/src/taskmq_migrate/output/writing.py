"""Write changed files atomically, and undo the changes in projects without git."""

from __future__ import annotations

import base64
import contextlib
import glob
import hashlib
import json
import os
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from taskmq_migrate.problems import Refused
from taskmq_migrate.project import Change
from taskmq_migrate.scan.discovery import is_git_tree

__all__ = [
    "UndoRecord",
    "recorded_originals",
    "refuse_dirty",
    "replace_file",
    "undo",
    "write",
    "write_unrecorded",
]

JOURNAL = ".taskmq-migrate"


def replace_file(path: Path, content: bytes) -> None:
    """Give a file new content, by a temporary file beside it and a rename; mode bits stay."""
    mode = path.stat().st_mode & 0o7777
    handle, temporary = tempfile.mkstemp(prefix=f".{path.name}.", suffix=".tmp", dir=path.parent)
    try:
        with open(handle, "wb") as file:  # noqa: PTH123  # a descriptor, not a path
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        Path(temporary).chmod(mode)
        Path(temporary).replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            Path(temporary).unlink()
        raise
    if path.suffix == ".py":
        _drop_bytecode(path)


def _drop_bytecode(source: Path) -> None:
    """Python's cache misses an edit that keeps the size and happens in the same second."""
    for cached in source.parent.glob(f"__pycache__/{glob.escape(source.stem)}.*.pyc"):
        with contextlib.suppress(OSError):  # The folder may belong to a container's user.
            cached.unlink()


def refuse_dirty(root: Path) -> None:
    """Raises `Refused` if the git checkout at ``root`` has changes that are not committed."""
    if not is_git_tree(root.resolve()):
        return
    command = ["git", "status", "--porcelain", "--", "."]
    try:
        run = subprocess.run(command, cwd=root, capture_output=True, check=True)  # git is on PATH
    except (OSError, subprocess.CalledProcessError) as error:
        raise Refused(
            f"git cannot check whether {root} is clean ({error}): pass --allow-dirty to continue"
        ) from None
    changed = [line for line in run.stdout.decode(errors="replace").splitlines() if line]
    if changed:
        first = changed[0][3:]
        raise Refused(
            f"{len(changed)} uncommitted changes ({first}, …): commit or stash them, "
            "or pass --allow-dirty"
        )


def write(root: Path, changes: Sequence[Change]) -> list[tuple[str, str]]:
    """Write all changes, and return those that failed, with the reason.

    A file that has changed since it was read is not touched. Outside git, the old content is saved
    to a journal in ``.taskmq-migrate`` first, for `undo`.
    """
    UndoRecord(root).save(changes)
    return write_unrecorded(root, changes)


def write_unrecorded(root: Path, changes: Sequence[Change]) -> list[tuple[str, str]]:
    """Like `write`, for a caller that keeps the `UndoRecord` itself."""
    failed = []
    for change in changes:
        path = root / change.path
        try:
            if path.read_bytes() != change.before:
                failed.append((change.path, "has changed meanwhile: run again"))
                continue
            replace_file(path, change.after)
        except OSError as error:
            failed.append((change.path, f"cannot be written: {error.strerror}"))
    return failed


class UndoRecord:
    """The journal file of one apply. In a git checkout nothing is recorded."""

    def __init__(self, root: Path) -> None:
        self._is_needed = not is_git_tree(root.resolve())
        number = len(list((root / JOURNAL).glob("undo-*.json"))) + 1
        self._path = root / JOURNAL / f"undo-{number:04}.json"

    def save(self, changes: Iterable[Change]) -> None:
        """Replace the record with these changes; with none, remove it."""
        if not self._is_needed:
            return
        entries = [
            {
                "path": each.path,
                "before": base64.b64encode(each.before).decode(),
                "after": _digest(each.after),
            }
            for each in changes
        ]
        if not entries:
            with contextlib.suppress(OSError):
                self._path.unlink()
                self._path.parent.rmdir()
            return
        self._path.parent.mkdir(exist_ok=True)
        temporary = self._path.with_suffix(".tmp")
        temporary.write_text(json.dumps(entries))
        temporary.replace(self._path)


def recorded_originals(root: Path) -> dict[str, bytes]:
    """The content that `undo` would restore, by path; empty if there is no record."""
    journals = sorted((root / JOURNAL).glob("undo-*.json"))
    entries = json.loads(journals[-1].read_text()) if journals else []
    return {each["path"]: base64.b64decode(each["before"]) for each in entries}


def _digest(raw: bytes) -> str:
    return hashlib.sha256(raw).hexdigest()


def undo(root: Path) -> list[str]:
    """Undo the last `write`, and return the restored paths. Raises `Refused`, and then restores
    none."""
    journals = sorted((root / JOURNAL).glob("undo-*.json"))
    if not journals:
        if is_git_tree(root.resolve()):
            raise Refused("this is a git checkout: use `git restore .` to undo the changes")
        raise Refused(f"nothing to undo: {root / JOURNAL} has no record")
    entries = json.loads(journals[-1].read_text())
    restorable = []
    for entry in entries:
        path, before = root / entry["path"], base64.b64decode(entry["before"])
        current = path.read_bytes() if path.exists() else b""
        if current == before:
            continue
        if _digest(current) != entry["after"]:
            raise Refused(f"{entry['path']} has changed since: restore it from {journals[-1]}")
        restorable.append((entry["path"], before))
    for name, before in restorable:
        replace_file(root / name, before)
    journals[-1].unlink()
    if len(journals) == 1:
        with contextlib.suppress(OSError):
            (root / JOURNAL).rmdir()
    return [name for name, _ in restorable]
