"""Outlives the owner of a folder, then ends the servers in it and removes it.

    python guard.py OWNER_PID FOLDER

Each server's process id is in a file ``*.pid`` somewhere in the folder, written before the server's
program runs: none can slip through, even where the owner is killed while it starts one.
"""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import signal
import sys
import time
from pathlib import Path

# Run as a program: its folder is on sys.path, the package is not.
from processes import has_ended, signal_family  # type: ignore[import-not-found,unused-ignore]


def wait_for_end(pid: int) -> None:
    if not hasattr(os, "pidfd_open"):  # only Linux has it
        while not has_ended(pid):
            time.sleep(0.1)
        return
    with contextlib.suppress(ProcessLookupError):
        ends = select.poll()
        ends.register(os.pidfd_open(pid), select.POLLIN)
        ends.poll()


def main() -> None:
    owner, folder = int(sys.argv[1]), Path(sys.argv[2])
    wait_for_end(owner)
    for path in folder.rglob("*.pid"):
        with contextlib.suppress(OSError, ValueError):
            server = int(path.read_text())
            signal_family(server, signal.SIGKILL)
            wait_for_end(server)  # until then it still accepts connections
    deadline = time.monotonic() + 10
    while folder.exists() and time.monotonic() < deadline:
        shutil.rmtree(folder, ignore_errors=True)
        time.sleep(0.01)


if __name__ == "__main__":
    main()
