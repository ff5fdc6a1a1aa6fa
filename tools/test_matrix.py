"""Run the conformance suite on the oldest and newest drivers, and on current servers.

    .venv/bin/python tools/test_matrix.py [row ...]

A row is a set of drivers and a set of servers. The oldest drivers are the lower bounds in
taskmq_core/pyproject.toml. Current servers come from conda-forge and need micromamba; the others
are the ones that `make servers` installs. Environments are kept in .cache/matrix.

The row kombu-transports runs Celery workloads on kombu's less common transports instead. It also
needs npm, for Azurite, and Debian's package zookeeper.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).resolve().parent.parent
CACHE = TOP / ".cache" / "matrix"
DRIVERS = ("redis", "psycopg", "kombu")
SUITES = ("redis", "postgres", "amqp", "amqp_generic")


@dataclass(frozen=True)
class Row:
    """One run: ``drivers`` is "oldest" or "newest", ``servers`` are conda-forge packages."""

    drivers: str
    servers: tuple[str, ...] = ()
    suites: tuple[str, ...] = SUITES
    """Conformance suites. A row without any tests kombu's transports."""


ROWS = {
    "oldest-drivers": Row("oldest"),
    "current-servers": Row("newest", ("redis-server", "postgresql", "rabbitmq-server")),
    "valkey": Row("newest", ("valkey-server",), ("redis",)),
    "kombu-transports": Row("newest", ("mongodb", "etcd=3.4", "consul"), ()),
}


def driver_requirements(drivers: str) -> list[str]:
    """The drivers that taskmq declares, pinned to their lower bounds for "oldest"."""
    declared = (TOP / "taskmq_core" / "pyproject.toml").read_text()
    found = re.findall(rf'"((?:{"|".join(DRIVERS)})(?:\[\w+\])?)>=([\d.]+)', declared)
    operator = "==" if drivers == "oldest" else ">="
    return [f"{name}{operator}{version}" for name, version in found]


def python_with(drivers: str) -> tuple[Path, list[str]]:
    """Make an environment with these drivers; return its interpreter and the driver versions."""
    folder = CACHE / drivers
    subprocess.run([sys.executable, "tools/environment.py", "--venv", folder], cwd=TOP, check=True)
    python = folder / "bin" / "python"
    pip: list[str | Path] = [python, "-m", "pip", "--disable-pip-version-check"]
    install = ["install", "--quiet", "--upgrade", "--no-warn-conflicts"]
    subprocess.run([*pip, *install, *driver_requirements(drivers)], check=True)
    installed = subprocess.check_output([*pip, "freeze"], text=True).splitlines()
    return python, [line for line in installed if line.partition("==")[0] in DRIVERS]


def install_server(package: str) -> tuple[Path, str]:
    """Install a conda-forge package; return the folder of its programs and its version."""
    name = package.partition("=")[0]
    prefix = CACHE / name
    command = ["micromamba", "update" if prefix.exists() else "create", "--yes", "--quiet"]
    subprocess.run([*command, "--prefix", prefix, "--channel", "conda-forge", package], check=True)
    (record,) = (prefix / "conda-meta").glob(f"{name}-[0-9]*.json")
    return prefix / "bin", record.stem.rpartition("-")[0]


def install_kombu_clients(python: Path) -> Path:
    """Install the client libraries and Azurite; return the folder of Azurite's programs."""
    pip: list[str | Path] = [python, "-m", "pip", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--quiet", "--group", "kombu-transports"], cwd=TOP, check=True)
    prefix = CACHE / "azurite"
    subprocess.run(["npm", "install", "--silent", "--prefix", prefix, "azurite"], check=True)
    return prefix / "node_modules" / ".bin"


def run(row: Row) -> tuple[bool, list[str]]:
    """Run a row's suites; return whether they passed, and the versions used."""
    python, versions = python_with(row.drivers)
    servers = dict(install_server(package) for package in row.servers)
    files = [f"tests/conformance/test_{suite}.py" for suite in row.suites]
    folders = [*servers, *(folder.parent / "lib" / "erlang" / "bin" for folder in servers)]
    if not row.suites:
        files = ["tests/shim/broker/test_kombu_transports.py"]
        folders.append(install_kombu_clients(python))
    # With CI set, a missing server fails its tests instead of skipping them.
    environment = os.environ | {"CI": "true", "TEST_SERVERS": os.pathsep.join(map(str, folders))}
    environment["KOMBU_SERVERS"] = "1"
    command: list[str | Path] = [python, "-m", "pytest", "-q", "-n", "auto", *files]
    return not subprocess.call(command, cwd=TOP, env=environment), [*versions, *servers.values()]


def main(names: list[str]) -> int:
    names = names or list(ROWS)
    if unknown := sorted(set(names) - set(ROWS)):
        sys.exit(f"unknown row {unknown[0]!r}: choose from {', '.join(ROWS)}")
    if any(ROWS[name].servers for name in names) and shutil.which("micromamba") is None:
        sys.exit("micromamba is not installed: install it, or run only the row oldest-drivers")
    outcomes = {name: run(ROWS[name]) for name in names}
    for name, (passed, versions) in outcomes.items():
        print(f"{name:<16} {'passed' if passed else 'FAILED'}  {', '.join(versions)}")
    return int(not all(passed for passed, _ in outcomes.values()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
