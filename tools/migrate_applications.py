"""Convert applications from the package index, and print one row for each.

    .venv/bin/python tools/migrate_applications.py --to native [application ...]

Each archive is fetched into ``.cache/``, unpacked, converted, compiled and converted again. The
exit code is 1 if a changed file no longer compiles, or if the second run changes anything.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from pathlib import Path

from taskmq_migrate.model import Target
from taskmq_migrate.output.writing import write
from taskmq_migrate.planning.plan import TaskState
from taskmq_migrate.problems import Refused
from taskmq_migrate.project import Run, run
from taskmq_migrate.registry import select

TOP = Path(__file__).resolve().parent.parent
CACHE = TOP / ".cache" / "applications"
APPLICATIONS = (
    "allianceauth",
    "apache-superset",
    "arches",
    "celery-director",
    "django-user-tasks",
    "edx-celeryutils",
    "edx-enterprise",
    "faradaysec",
    "galaxy-app",
    "geonode",
    "indico",
    "invenio-celery",
    "lemur",
    "mayan-edms",
    "nautobot",
    "openwisp-controller",
    "openwisp-monitoring",
    "pretix",
    "squad",
    "swh.scheduler",
    "tendenci",
    "weblate",
    "wooey",
)
OLD = (
    "allianceauth==2.0.0",
    "apache-airflow==1.10.9",
    "apache-superset==0.36.0",
    "cartoview==1.8.5",
    "geonode==2.4",
    "geonode==3.0.0",
    "lemur==0.8.0",
    "mayan-edms==2.7.3",
    "mayan-edms==3.0",
    "openquake.engine==2.9.0",
    "pretix==1.5.0",
    "superset==0.20.0",
    "weblate==3.2",
)
"""Written for Celery 3 and 4, with names and settings of that time: they are moved to the shim."""
ROW = "{:<22} {:<12} {:>7} {:>7} {:>7} {:>10} {:>6} {:>6} {:>7}"
COLUMNS = ("application", "version", "tasks", "native", "changed", "unreadable", "broken", "again")


def fetched(name: str) -> Path:
    """The archive of an application, wheel before sdist; from the cache if it is there."""
    folder = CACHE / name
    found = sorted(folder.glob("*")) if folder.exists() else []
    if found:
        return found[0]
    command = [
        sys.executable,
        "-m",
        "pip",
        "download",
        "-q",
        "--no-deps",
        "--ignore-requires-python",
    ]
    for kind in ("--only-binary=:all:", "--no-binary=:all:"):
        done = subprocess.run(
            [*command, kind, "--dest", str(folder), name], capture_output=True, text=True
        )
        found = sorted(folder.glob("*")) if folder.exists() else []
        if done.returncode == 0 and found:
            return found[0]
    raise SystemExit(f"{name} cannot be fetched: {done.stderr.strip().splitlines()[-1]}")


def unpacked(archive: Path, folder: Path) -> str:
    """Unpack into a folder; gives the version."""
    if archive.suffix in (".whl", ".zip"):
        with zipfile.ZipFile(archive) as wheel:
            wheel.extractall(folder)  # noqa: S202  # never leaves the folder
        return archive.name.split("-")[1]
    with tarfile.open(archive) as sdist:
        sdist.extractall(folder, filter="data")  # the filter keeps it there
    return archive.name.removesuffix(".tar.gz").rpartition("-")[2]


def compiles(path: str, source: bytes) -> bool:
    """Whether a file is Python that compiles."""
    try:
        compile(source, path, "exec", dont_inherit=True)
    except (SyntaxError, ValueError):
        return False
    return True


def check(name: str, to: Target, *, unsafe: bool, jobs: int) -> bool:
    """Convert one application twice and print its row. False if it was harmed."""
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder)
        version = unpacked(fetched(name), root)
        plan = Run(root, (root,), select(to), unsafe, (), jobs)
        began = time.monotonic()
        try:
            first = run(plan)
        except Refused as refusal:
            print(f"{name}: {refusal}", flush=True)
            return True
        seconds = round(time.monotonic() - began)
        if problems := write(root, first.changes):
            raise SystemExit(f"{name}: {problems}")
        second = run(plan)
    python = [each for each in first.changes if each.path.endswith(".py")]
    broken = [
        each.path
        for each in python
        if compiles(each.path, each.before) and not compiles(each.path, each.after)
    ]
    again = [each.path for each in second.changes]
    tasks = second.plan.tasks if second.plan else ()
    native = [each for each in tasks if each.state is TaskState.NATIVE]
    counts = map(len, (tasks, native, first.changes, first.failed, broken, again))
    print(ROW.format(name.partition("==")[0], version, *counts, seconds), flush=True)
    for path in (*broken, *again):
        print(f"    {path}")
    return not broken and not again


def main() -> int:
    parser = argparse.ArgumentParser(description="Convert applications from the package index.")
    parser.add_argument("names", nargs="*", metavar="application")
    parser.add_argument("--to", type=Target, choices=list(Target), default=Target.SHIM)
    parser.add_argument("--unsafe", action="store_true")
    parser.add_argument("--jobs", type=int, default=2)
    arguments = parser.parse_args()
    to = arguments.to
    names = arguments.names or (APPLICATIONS if to is Target.NATIVE else APPLICATIONS + OLD)
    print(ROW.format(*COLUMNS, "seconds"))
    passed = [check(each, to, unsafe=arguments.unsafe, jobs=arguments.jobs) for each in names]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
