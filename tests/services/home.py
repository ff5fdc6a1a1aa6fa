"""The temporary folder of one server or several, and what ends them with their owner."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path
from types import TracebackType

# Not $TMPDIR: the name of a unix socket holds 107 characters at most.
TEMPORARY = Path("/tmp")  # noqa: S108  # the names in it cannot be guessed
GUARD = Path(__file__).parent / "guard.py"


def guard(folder: Path, owner: int) -> None:
    """When the process `owner` ends, kill the servers in the folder and remove it."""
    # A server that changes its user passes through.
    folder.chmod(0o755)
    process = subprocess.Popen(
        [sys.executable, "-E", str(GUARD), str(owner), str(folder)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
        cwd="/",
    )
    process.returncode = 0  # Python would warn of a child that still runs


@cache
def folder_of(pid: int) -> Path:
    """The parent of a process's homes. They share a guard, which costs more than a redis-server."""
    folder = Path(tempfile.mkdtemp(prefix="taskmq-", dir=TEMPORARY))
    guard(folder, pid)
    return folder


class Home:
    """A temporary folder. When this process ends, its servers are killed and it is removed.

    If `path` is given, it is a folder that the caller has passed to `guard`.
    """

    def __init__(self, path: Path | None = None) -> None:
        self.path = path or Path(tempfile.mkdtemp(prefix="", dir=folder_of(os.getpid())))
        self.path.chmod(0o755)

    def close(self) -> None:
        """Remove the folder. Its servers have been ended before."""
        shutil.rmtree(self.path, ignore_errors=True)

    def __enter__(self) -> Home:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()
