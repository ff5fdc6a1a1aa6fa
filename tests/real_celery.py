"""The real Celery, installed into a folder. On ``PYTHONPATH`` it takes precedence over the shim."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

from tests.launcher import forks

CELERY = os.environ.get("REAL_CELERY_VERSION", "5.7.0")
CACHE = Path(__file__).parents[1] / ".cache"
PRELOADED = ("celery.bin.celery", "celery.backends.redis", "kombu.transport.redis")


class NoCelery(Exception):
    """The real Celery cannot be installed."""


def celery_folder() -> Path:
    """Install it on first use, and return its folder. Raises `NoCelery`."""
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    folder = CACHE / f"celery-{CELERY}-python{version}"
    CACHE.mkdir(exist_ok=True)
    with folder.with_name(f"{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--upgrade", "--no-compile"]
            command = [*pip, "--target", str(folder), f"celery=={CELERY}"]
            done = subprocess.run(command, capture_output=True, text=True, timeout=300)
            if done.returncode:
                raise NoCelery(done.stderr.strip().splitlines()[-1:])
            (folder / "complete").touch()
    forks.add_other_version([folder], PRELOADED)
    return folder
