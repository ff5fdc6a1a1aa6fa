"""A temporary folder that the processes of one user on one host share."""

from __future__ import annotations

import os
import stat
from pathlib import Path

__all__ = ["list_private", "write_private"]


def list_private(pattern: str) -> list[Path]:
    """The files that match; none if the folder is missing, or is not this user's alone."""
    try:
        return sorted(_checked(_folder()).glob(pattern))
    except OSError:
        return []


def write_private(name: str, data: bytes) -> Path:
    """Replace a file atomically. Raises ``OSError``."""
    folder = _folder()
    folder.mkdir(mode=0o700, exist_ok=True)
    partial = _checked(folder) / f"{name}.{os.getpid()}.part"
    try:
        partial.write_bytes(data)
        return partial.replace(folder / name)
    finally:
        partial.unlink(missing_ok=True)


def _folder() -> Path:
    if hasattr(os, "geteuid"):
        return Path(os.environ.get("TMPDIR") or "/tmp", f"taskmq-{os.geteuid()}")  # noqa: S108  # see _checked
    import tempfile  # slow to import

    return Path(tempfile.gettempdir(), "taskmq")


def _checked(folder: Path) -> Path:
    """Anybody can create a name in the temporary directory."""
    found = folder.lstat()
    is_private = not hasattr(os, "geteuid") or (
        found.st_uid == os.geteuid() and not found.st_mode & 0o077
    )
    if not (stat.S_ISDIR(found.st_mode) and is_private):
        raise PermissionError(f"{folder} must be a directory that only this user can access")
    return folder
