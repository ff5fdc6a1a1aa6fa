"""Pin the dependencies of the workspace and of the group ``dev``, for `make lock`.

    .venv/bin/python tools/lock.py [options of `uv pip compile`]

Existing pins stay unless an option such as ``--upgrade`` moves them.
"""

import subprocess
import sys

from environment import LOCK, TOP, WORKSPACE, uv_group


def main(options: list[str]) -> int:
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--no-annotate"]
    command += ["--universal", "--python-version", "3.10", "--custom-compile-command", "make lock"]
    command += [f"--no-emit-package={name}" for name in WORKSPACE]
    command += ["--output-file", str(LOCK), *uv_group("dev"), *options, "-"]
    editable = "".join(f"--editable {path}\n" for path in WORKSPACE.values())
    return subprocess.run(command, cwd=TOP, input=editable, text=True, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
