"""Install Windows' Python under Wine, with the wheels of this checkout, for `make test-windows`.

    PYTHONPATH=. python tools/windows_environment.py

Wine comes from apt (as root) and Python from conda-forge, through micromamba. Everything else is
kept in ``.cache/windows``. The wheels are built and installed again on each run.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from environment import LOCK, uv_group
from install_servers import install
from tests.windows.wine import PYTHON, ROOT, environment, running_server

PYTHON_VERSION = "3.11"  # later versions query WMI, which crashes in Wine 8


def install_wine() -> None:
    if shutil.which("wine"):
        return
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        sys.exit("windows: Wine is missing (as root: apt-get install wine wine64)")
    if error := install(["wine", "wine64"]):
        sys.exit(f"windows: apt-get could not install Wine: {error}")


def install_python() -> None:
    if (PYTHON.parent / "Scripts" / "pip3.exe").exists():
        return
    if not shutil.which("micromamba"):
        sys.exit("windows: micromamba is missing: install it, to get Python from conda-forge")
    create = ["micromamba", "create", "--yes", "--quiet", "--platform", "win-64"]
    channel = ["--override-channels", "--channel", "conda-forge"]
    shutil.rmtree(PYTHON.parent, ignore_errors=True)
    run(*create, *channel, "--prefix", PYTHON.parent, f"python={PYTHON_VERSION}")
    # micromamba puts pip where Linux expects it. To Wine, that folder is the same as `Lib`.
    shutil.rmtree(PYTHON.parent / "lib", ignore_errors=True)
    # As Windows 10, Wine 8 would have to accept the TCP keepalive options that redis-py sets.
    run("wine", "winecfg", "-v", "win81")
    run("wine", PYTHON, "-m", "ensurepip")


def install_wheels() -> None:
    """uv installs the dependencies from outside Wine. pip, inside it, makes the ``.exe`` files."""
    uv = [sys.executable, "-m", "uv"]
    with tempfile.TemporaryDirectory() as folder:
        for project in (ROOT, ROOT / "migrate"):
            run(sys.executable, "-m", "build", "--wheel", "--no-isolation", "-o", folder, project)
        shim, codemod = sorted(Path(folder).glob("*.whl"))
        target = ["--target", PYTHON.parent / "Lib" / "site-packages"]
        platform = ["--python-platform", "windows", "--python-version", PYTHON_VERSION]
        locked = ["--constraint", LOCK]
        wanted = [shim, codemod, *uv_group("windows")]
        run(*uv, "pip", "install", *target, *platform, *locked, *wanted)
        offline = ["--no-index", "--no-deps", "--force-reinstall"]
        run("wine", PYTHON, "-m", "pip", "install", *offline, shim, codemod)


def run(*command: object) -> None:
    words = list(map(str, command))
    done = subprocess.run(words, env=environment(), input=b"", capture_output=True)
    if done.returncode:
        sys.stderr.buffer.write(done.stdout + done.stderr)
        sys.exit(f"windows: {' '.join(words)} failed")


def main() -> None:
    install_wine()
    with running_server():
        install_python()
        install_wheels()


if __name__ == "__main__":
    main()
