"""Find or install RabbitMQ 4, which runs beside the machine's own RabbitMQ."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

from compat.places import CACHE, short
from compat.problems import Problem

PACKAGE = "rabbitmq-server=4.2"
VARIABLE = "TEST_RABBITMQ4"


class Unavailable(Problem):
    """This machine cannot get the server of a setup."""


def prefix() -> Path:
    return Path(os.environ.get(VARIABLE) or CACHE / "rabbitmq4").absolute()


def program_folders() -> tuple[Path, ...]:
    return prefix() / "bin", prefix() / "lib" / "erlang" / "bin"


def install() -> None:
    """Do nothing if it is there already. Raises `Unavailable` without micromamba."""
    if (prefix() / "bin" / "rabbitmq-server").exists():
        return
    if os.environ.get(VARIABLE):
        raise Problem(f"{VARIABLE} must name a conda environment with {PACKAGE}, got {prefix()}")
    if shutil.which("micromamba") is None:
        raise Unavailable(
            f"RabbitMQ 4 comes from conda-forge: install micromamba, or set {VARIABLE} to a conda "
            f"environment with {PACKAGE}"
        )
    print(f"Installing {PACKAGE} in {short(prefix())}", flush=True)
    options = ["--yes", "--quiet", "--prefix", str(prefix()), "--channel", "conda-forge"]
    done = subprocess.run(["micromamba", "create", *options, PACKAGE], capture_output=True)
    if done.returncode:
        shutil.rmtree(prefix(), ignore_errors=True)
        raise Problem(f"micromamba could not install {PACKAGE}:\n{done.stderr.decode().strip()}")
