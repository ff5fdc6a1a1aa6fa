"""Where tools/windows_environment.py installs Windows' Python, and how Wine runs it."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / ".cache" / "windows"
PREFIX = FOLDER / "prefix"
PYTHON = FOLDER / "python" / "python.exe"


def windows_path(path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\")


def environment() -> dict[str, str]:
    """A Wine prefix of our own, with Python's programs and libraries on the path."""
    folders = (PYTHON.parent, PYTHON.parent / "Scripts", PYTHON.parent / "Library" / "bin")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    return {
        **inherited,
        "CONDA_OVERRIDE_WIN": "10",
        "LC_ALL": "C.UTF-8",  # for file names; Windows programs still get code page 1252
        "WINEDEBUG": "-all",
        "WINEDLLOVERRIDES": "mscoree,mshtml=",  # Wine would offer to download them
        "WINEPATH": ";".join(map(windows_path, folders)),
        "WINEPREFIX": str(PREFIX),
    }


@contextmanager
def running_server() -> Iterator[None]:
    """Run the Wine server of our prefix; its processes end with the block.

    If the first program started it, Wine's services would keep that program's pipes open.
    """
    PREFIX.mkdir(parents=True, exist_ok=True)
    quiet = {"env": environment(), "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    subprocess.run(["wineserver", "--persistent"], check=True, **quiet)
    try:
        subprocess.run(["wine", "wineboot"], check=True, **quiet)
        yield
    finally:
        subprocess.run(["wineserver", "--kill"], **quiet)
        subprocess.run(["wineserver", "--wait"], **quiet)
