"""Programs work from a zip, and when PyInstaller has frozen them."""

import ast
import runpy
import sys
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pytest
from tests.install.sandbox import run

from taskmq.base.package_data import read_bytes
from taskmq.errors import ConfigError
from taskmq.integrations import pyinstaller
from taskmq.pools.child_programs import module_command
from taskmq.pools.processes.forkserver import ENTRY
from taskmq.web.static_files import MEDIA_TYPES
from taskmq.worker.leases import lease_helper_main
from taskmq_celery.pyinstaller import hook_dirs

TOP = Path(__file__).parents[2]
SOURCES = (TOP / "taskmq_core" / "src", TOP / "taskmq_celery" / "src")
FILES = {
    file.relative_to(root): file
    for root in SOURCES
    for file in root.rglob("*")
    if file.is_file() and "__pycache__" not in file.parts
}

NATIVE_APP = """
import os, taskmq

config = taskmq.Config(transport=os.environ["URL"], pool="processes", start_method="spawn")
app = taskmq.App(config.replace(concurrency=1))
IMPORTED_BY = os.getpid()

@app.task
def is_spawned():
    return IMPORTED_BY == os.getpid()

def main():
    from taskmq.worker import Worker

    job = is_spawned.submit()
    Worker(app).run_until_idle()
    print(job.get(0))
"""
CELERY_APP = """
import os, celery

app = celery.Celery("shop", broker=os.environ["URL"], backend=os.environ["URL"])
app.conf.update(worker_pool_start_method="spawn", worker_proc_alive_timeout=60)
IMPORTED_BY = os.getpid()

@app.task
def is_spawned(*before):
    return [*before, IMPORTED_BY == os.getpid()]
"""
FROZEN_MAIN = """
import sys
import native, shop

if sys.argv[1] == "native":
    native.main()
elif sys.argv[1] == "chain":
    print((shop.is_spawned.s() | shop.is_spawned.s()).delay().get(60))
else:
    shop.app.worker_main(sys.argv[1:])
"""


def test_the_hooks_list_every_module_and_data_file(monkeypatch):
    hooks = SimpleNamespace(collect_entry_point=lambda group: ([], [f"plugin of {group}"]))
    monkeypatch.setitem(sys.modules, "PyInstaller.utils.hooks", hooks)
    found = [runpy.run_path(str(f)) for each in hook_dirs() for f in Path(each).glob("hook-*.py")]
    modules = {name for hook in found for name in hook["hiddenimports"]}
    data = {Path(folder, Path(file).name) for hook in found for file, folder in hook["datas"]}

    for path in FILES:
        name = ".".join(path.with_suffix("").parts).removesuffix(".__init__")
        if not name.startswith(pyinstaller.NOT_BUNDLED):
            assert name in modules if path.suffix == ".py" else path in data
    assert {"kombu.transport.redis", "plugin of taskmq.transports"} <= modules


@pytest.mark.parametrize("module", [ENTRY, lease_helper_main.__name__, "other"])
def test_the_runtime_hook_runs_only_our_child_programs(monkeypatch, module):
    folder = Path(*pyinstaller.hook_dirs())
    (name,) = ast.literal_eval((folder / "rthooks.dat").read_text())["taskmq"]
    hook, started = compile((folder / "rthooks" / name).read_text(), name, "exec"), []
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(sys, "taskmq_runs_modules", False, raising=False)
    monkeypatch.setattr(sys, "argv", [*module_command(module), "argument"])
    monkeypatch.setattr(runpy, "run_module", lambda *_, **__: started.append(sys.argv[:]))
    monkeypatch.setattr(sys, "exit", lambda: started.append("exit"))
    exec(hook, {})  # noqa: S102  # as PyInstaller does
    assert sys.taskmq_runs_modules
    assert started == ([] if module == "other" else [[module, "argument"], "exit"])


def test_a_program_frozen_by_another_tool_does_not_start_itself_again(monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    with pytest.raises(ConfigError, match="build it with PyInstaller"):
        module_command(ENTRY)


def test_a_missing_data_file_is_named():
    with pytest.raises(FileNotFoundError, match=r"gone\.lua is missing from the package taskmq"):
        read_bytes("taskmq", "gone.lua")


def test_the_dashboard_serves_each_static_file():
    assert set(MEDIA_TYPES) == {path.name for path in FILES if "web/static/" in path.as_posix()}


@pytest.mark.real_start
def test_a_worker_and_the_dashboard_run_from_a_zip(launcher, redis_url):
    """In a bare environment, so that no process can fall back on the checkout."""
    archive = launcher.folder / "program.zip"
    with zipfile.ZipFile(archive, "w") as bundle:
        for path, file in FILES.items():
            bundle.write(file, path)
    launcher.write(NATIVE_APP, "native.py")
    launcher.write(
        f"""
        import sys
        sys.path.insert(0, {str(archive)!r})
        import celery.backends.redis, native, taskmq
        from starlette.testclient import TestClient
        from taskmq.web import create_app

        assert taskmq.__file__.startswith(sys.path[0])
        native.main()
        taskmq.App(taskmq.Config(transport="sqlite:///jobs.db")).call("any").submit()
        client = TestClient(create_app(native.app, password="p"))
        for page in ("/", "/static/dashboard.css", "/static/other"):
            print(client.get(page, auth=("name", "p")).status_code)
        """,
        "main.py",
    )
    run(sys.executable, "-m", "venv", "--without-pip", launcher.folder / "bare")
    libraries = str(Path(pytest.__file__).parents[1])
    worker = launcher.launch(
        launcher.folder / "bare/bin/python",
        "main.py",
        env={"URL": redis_url, "PYTHONPATH": libraries},
    )
    for line in ("^True", "^200", "^200", "^404"):
        worker.wait_for(line)
    assert "No module named" not in worker.output


@pytest.mark.extended
def test_a_frozen_program_runs_both_apis_with_spawned_children(launcher, sources, redis_url):
    environment = launcher.folder / "builder"
    run(sys.executable, "-m", "venv", environment)
    run(environment / "bin/pip", "install", *sources["wheel"], "pyinstaller", "redis")
    for name, source in {"main": FROZEN_MAIN, "native": NATIVE_APP, "shop": CELERY_APP}.items():
        launcher.write(source, f"{name}.py")
    run(environment / "bin/pyinstaller", "main.py", cwd=launcher.folder)
    program, env = launcher.folder / "dist/main/main", {"URL": redis_url}

    launcher.launch(program, "native", env=env).wait_for("^True")
    worker = launcher.launch(program, "worker", "-c", "1", env=env)
    launcher.launch(program, "chain", env=env).wait_for(r"^\[\[True\], True\]")
    assert worker.stop() == 0
