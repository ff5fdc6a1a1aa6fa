"""A throwaway virtual environment, changed by real installers."""

import json
import os
import subprocess
import sys
from pathlib import Path

from uv import find_uv_bin

UV = find_uv_bin()
PIP = "pip==25.2"
POETRY = "poetry==2.5.3"
PROBE = """
import importlib.metadata, json, pathlib, sys
import celery

app = celery.Celery(broker="memory://")

@app.task
def double(number):
    return 2 * number

folder = pathlib.Path(celery.__file__).parent
print(json.dumps({
    "result": (double.s(3) | double.s()).apply().get(),
    "is_shim": "taskmq_celery" in sys.modules,
    "on_disk": sorted(str(path.relative_to(folder.parent)) for path in folder.rglob("*.py")),
    "recorded": [
        sorted(str(path) for path in each.files if path.match("*.py") and path.parts[0] == "celery")
        for each in importlib.metadata.distributions(name=sys.argv[1])
    ],
}))
"""


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


class Sandbox:
    def __init__(self, folder: Path):
        self.folder = folder
        self.bin = folder / "venv" / "bin"
        inherited = os.environ.items()
        self.variables = {
            **{name: value for name, value in inherited if not name.startswith("COVERAGE_")},
            "VIRTUAL_ENV": str(self.bin.parent),
            "PYTHONPATH": "",
            "PYTHONDONTWRITEBYTECODE": "",
            # Poetry overwrites files in place, which would change uv's cache through hard links.
            "UV_LINK_MODE": "copy",
            "POETRY_KEYRING_ENABLED": "false",
        }
        self.run(UV, "venv", "--python", sys.executable, self.bin.parent)
        python = "{}.{}.*".format(*sys.version_info)
        project = f'[project]\nname = "shop"\nversion = "1"\nrequires-python = "=={python}"\n'
        (folder / "pyproject.toml").write_text(project)

    def run(self, *command):
        return run(*command, cwd=self.folder, env=self.variables)

    def install(self, installer, *requirements):
        tool = [UV, "tool", "run", "--python", sys.executable]
        commands = {
            "pip": [*tool, PIP, "--python", self.bin / "python", "install", "--no-compile"],
            "uv": [UV, "pip", "install"],
            "poetry": [*tool, POETRY, "add", "--no-interaction"],
        }
        if installer == "poetry":  # it cannot parse a local git URL without a package name
            requirements = [str(each).replace("git+", "celery @ git+") for each in requirements]
        self.run(*commands[installer], *requirements)

    def assert_runs(self, version, distribution="celery", *, may_remain=()):
        """The module and the script work, and no file of another `celery` is left."""
        assert self.run(self.bin / "celery", "--version").split()[0] == version
        assert "--concurrency" in self.run(self.bin / "python", "-m", "celery", "worker", "--help")
        found = json.loads(self.run(self.bin / "python", "-c", PROBE, distribution))
        assert found["result"] == 12
        assert found["is_shim"] == ("taskmq" in version)
        (recorded,) = found["recorded"]
        assert set(recorded) <= set(found["on_disk"]) <= {*recorded, *may_remain}
