"""Run a command, and end with its cost: minutes by stage, by test folder and by test file.

    python3 tools/costs.py run COMMAND...
    python3 tools/costs.py durations      # the last run's long files, for tests/durations.json

The command finds a ledger in ``$TEST_COSTS``. The Makefile's steps and pytest append lines to it:
``stage`` or ``file``, a name and seconds, separated by tabs. A run inside another one adds to the
outer ledger. Like `environment.py`, this runs on whatever Python the machine has.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LAST_RUN = Path(__file__).resolve().parent.parent / "build" / "costs.tsv"
DURATIONS = LAST_RUN.parent.parent / "tests" / "durations.json"
DEAREST = 20
LONG_SECONDS = 5


def read(ledger: Path, kind: str) -> "dict[str, float]":
    """Seconds by name."""
    found: dict[str, float] = {}
    for line in ledger.read_text().splitlines():
        its_kind, name, seconds = line.split("\t")
        if its_kind == kind:
            found[name] = found.get(name, 0) + float(seconds)
    return found


def longest_first(seconds: "dict[str, float]") -> "list[tuple[str, float]]":
    return sorted(seconds.items(), key=lambda row: -row[1])


def report(ledger: Path, elapsed: float) -> str:
    files = read(ledger, "file")
    folders: dict[str, float] = {}
    for name, seconds in files.items():
        folder = "/".join(Path(name).parent.parts[:2])
        folders[folder] = folders.get(folder, 0) + seconds
    tables = {
        "Minutes by test folder, summed over the parallel processes": longest_first(folders),
        "Minutes of the dearest files": longest_first(files)[:DEAREST],
        "Minutes by stage; some overlap": list(read(ledger, "stage").items()),
    }
    lines = []
    for title, rows in tables.items():
        if rows:
            lines += [f"== {title}", *(f"{seconds / 60:6.1f}  {name}" for name, seconds in rows)]
    return "\n".join([*lines, f"== The run took {elapsed / 60:.1f} minutes"])


def run(command: "list[str]") -> int:
    if os.environ.get("TEST_COSTS"):
        os.execvp(command[0], command)  # noqa: S606  # the caller's own command
    LAST_RUN.parent.mkdir(exist_ok=True)
    descriptor, name = tempfile.mkstemp(prefix="costs-", dir=str(LAST_RUN.parent))
    os.close(descriptor)
    began = time.monotonic()
    # The descriptors include make's job server.
    with subprocess.Popen(command, env=dict(os.environ, TEST_COSTS=name), close_fds=False) as child:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the command too
        signal.signal(signal.SIGTERM, lambda *_: child.terminate())
        status = child.wait()
    print(report(Path(name), time.monotonic() - began) + (", and FAILED" if status else ""))
    Path(name).replace(LAST_RUN)
    return status if status >= 0 else 128 - status


def record_durations() -> None:
    """Files that the last run left out keep their entries."""
    if not LAST_RUN.exists():
        sys.exit("costs: no run is recorded in build/costs.tsv: run .ci/run first")
    known = {**json.loads(DURATIONS.read_text()), **read(LAST_RUN, "file")}
    long = {
        name: round(seconds)
        for name, seconds in sorted(known.items())
        if seconds >= LONG_SECONDS and (DURATIONS.parent.parent / name).exists()
    }
    DURATIONS.write_text(json.dumps(long, indent=2) + "\n")


if __name__ == "__main__":
    if sys.argv[1:2] == ["run"] and sys.argv[2:]:
        sys.exit(run(sys.argv[2:]))
    elif sys.argv[1:] == ["durations"]:
        record_durations()
    else:
        sys.exit(__doc__)
