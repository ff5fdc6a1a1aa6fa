"""Run the shim's quick tests and one live worker of each API on the newest supported Python.

    PYTHONPATH=. .venv/bin/python tools/test_newest.py [arguments for pytest]

Without that interpreter, one line says so. Under CI (``CI=true``) it is installed from conda-forge.
"""

import shutil
import subprocess
import sys

from environment import INSTALLED_PYTHONS, VERSIONS, interpreters
from install_servers import under_ci
from test_all import run

NEWEST = VERSIONS[0]
TESTS = [
    "tests/shim",
    "tests/end_to_end/test_main_job.py::test_a_native_program[redis]",
    "tests/end_to_end/test_main_job.py::test_a_celery_program[redis]",
]


def install() -> None:
    if shutil.which("micromamba") is None:
        sys.exit(f"CI needs Python {NEWEST}: install it, or micromamba to get it from conda-forge")
    prefix = INSTALLED_PYTHONS / NEWEST
    shutil.rmtree(prefix, ignore_errors=True)
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix)]
    channel = ["--override-channels", "--channel", "conda-forge"]
    if subprocess.call([*create, *channel, f"python={NEWEST}"]):
        sys.exit(f"micromamba could not install Python {NEWEST} (see above)")


def main(arguments: list[str]) -> int:
    if all(each.version != NEWEST for each in interpreters()):
        if not under_ci():
            print(f"skipped: no Python {NEWEST} (install it, or let micromamba: set CI=true)")
            return 0
        install()
    options = ["-m", "not system and not extended", "-n0"]
    return int(run(NEWEST, [*TESTS, *options, *arguments]) != "passed")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
