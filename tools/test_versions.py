"""Run some quick tests and a live worker of each API on the oldest and the newest supported Python.

    PYTHONPATH=. .venv/bin/python tools/test_versions.py [arguments for pytest]

Without an interpreter, one line says so. Under CI (``CI=true``) it is installed from conda-forge.
"""

import shutil
import subprocess
import sys

from environment import INSTALLED_PYTHONS, VERSIONS, interpreters
from install_servers import under_ci
from test_all import run

NEWEST, OLDEST = VERSIONS[0], VERSIONS[-1]
QUICK = ("-m", "not system and not extended")
SHIM = (
    "tests/shim",
    "tests/end_to_end/test_main_job.py::test_a_native_program[redis]",
    "tests/end_to_end/test_main_job.py::test_a_celery_program[redis]",
    *QUICK,
)
VALUES = ("tests/engine/codec/test_values.py", "-k", "arrives_as_it_was_sent")
# Only the environments of older Pythons have Django 5 and django-celery-beat.
DJANGO_5 = (
    "tests/shim/cli/test_beat_leader.py::test_django_celery_beat_survives_a_killed_leader",
    "tests/shim/integrations/test_dashboard.py",
    "tests/engine/integrations/django/test_celery_tables.py::test_rows_are_scheduled_and_edited",
)
RUNS = {NEWEST: (SHIM, VALUES), OLDEST: (SHIM, DJANGO_5)}


def install(version: str) -> None:
    if shutil.which("micromamba") is None:
        sys.exit(f"CI needs Python {version}: install it, or micromamba to get it from conda-forge")
    prefix = INSTALLED_PYTHONS / version
    shutil.rmtree(prefix, ignore_errors=True)
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(prefix)]
    channel = ["--override-channels", "--channel", "conda-forge"]
    if subprocess.call([*create, *channel, f"python={version}"]):
        sys.exit(f"micromamba could not install Python {version} (see above)")


def main(arguments: list[str]) -> int:
    found = {each.version for each in interpreters()}
    outcomes = []
    for version, runs in RUNS.items():
        if version not in found:
            if not under_ci():
                print(f"skipped: no Python {version} (install it, or let micromamba: set CI=true)")
                continue
            install(version)
        outcomes += [run(version, [*tests, "-n0", *arguments]) for tests in runs]
    return int(any(each != "passed" for each in outcomes))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
