"""Finding the app: every way in which a path can be wrong, in one line."""

import sys
from argparse import Namespace
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskmq import App, ConfigError
from taskmq.cli.app_loading import load_app, open_app, open_store
from taskmq.cli.exits import CommandFailed
from taskmq.errors import StoreFull

pytestmark = pytest.mark.unit

FILES = {
    "good.py": (
        "from taskmq import App, Config\n"
        "class box: inner = App(Config())\n"
        "app = App(Config())\n"
        "number = 5\n"
        "def make(): return app\n"
    ),
    "elsewhere.py": "from taskmq import App, Config\nqueue = App(Config())\n",
    "empty.py": "",
    "package/__init__.py": "",
    "package/jobs.py": (
        "from taskmq import App, Config\napp = App(Config(), include=['package.t'])\n"
    ),
    "package/t.py": "from taskmq import task\n@task\ndef t() -> None: ...\n",
    "bad_include.py": "from taskmq import App, Config\napp = App(Config(), include=['nowhere'])\n",
    "bad_included.py": "from taskmq import App, Config\napp = App(Config(), include=['divides'])\n",
    "divides.py": "x = 1\ny = x / 0\n",
    "needy.py": "import no_such_library\n",
    "syntax.py": "x = 1\ndef f(:\n",
    "setting.py": "from taskmq import App, Config\n\napp = App(Config(concurency=8))\n",
    "task_option.py": (
        "from taskmq import App, Config\napp = App(Config())\n"
        "@app.task(retries=3)\ndef t() -> None: ...\n"
    ),
    "script.py": "import sys\nsys.exit(3)\n",
    "full.py": "from taskmq.errors import StoreFull\nraise StoreFull('no space')\n",
    "exits_on_load.py": "from taskmq import App, Config\napp = App(Config(), include=['script'])\n",
}


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A directory with the modules above, in which the command is run."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    before = set(sys.modules)
    yield tmp_path
    for name in set(sys.modules) - before:
        del sys.modules[name]


def arguments(app: str | None = None, transport: str | None = None) -> Namespace:
    return Namespace(app=app, transport=transport)


@pytest.mark.parametrize(
    "spec", ["good:app", "good", "good.app", "elsewhere", "good:box.inner", "package.jobs:app"]
)
def test_an_app_is_found_from_the_current_directory(spec: str) -> None:
    assert isinstance(load_app(spec), App)


def test_included_modules_are_loaded() -> None:
    assert open_app(arguments("package.jobs:app")).tasks.names() == ["package.t.t"]


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("nowhere:app", "no module 'nowhere' \\(looked in .* and Python's path\\)"),
        ("package.nowhere:app", "no module 'package.nowhere'"),
        ("good.py", "'good.py' is not an app path: use a module name, e.g. good:app"),
        ("./good:app", "is not an app path: use a module name, e.g. good:app"),
        (":app", "is not an app path: use a module name, e.g. tasks:app"),
        ("good:ap", "module 'good' has no 'ap'; there is good:app"),
        ("elsewhere:app", "module 'elsewhere' has no 'app'; there is elsewhere:queue"),
        ("empty", "module 'empty' has no 'app'$"),
        ("empty:app", "module 'empty' has no 'app'$"),
        ("empty:__nam__", "module 'empty' has no '__nam__'; did you mean '__name__'"),
        ("good:box.outer", "module 'good' has no 'box.outer'"),
        ("good:number", "good:number is of type int, not a taskmq.App"),
        ("good:make", "good:make is of type function, not a taskmq.App"),
        (
            "divides:app",
            r"importing 'divides' failed: ZeroDivisionError: division by zero "
            r"\(divides.py line 2: y = x / 0\)",
        ),
        (
            "needy:app",
            r"importing 'needy' failed: ModuleNotFoundError: No module named 'no_such_library' "
            r"\(needy.py line 1: import no_such_library\)",
        ),
        (
            "syntax:app",
            r"failed: SyntaxError: .* \(syntax.py line 2: def f\(:\)",
        ),
        (
            "setting:app",
            r"Config has no field 'concurency'; did you mean 'concurrency'\? "
            r"\(setting.py line 3: app = App\(Config\(concurency=8\)\)\)",
        ),
        ("task_option:app", r"no task option 'retries'; .* \(task_option.py line [34]: "),
        ("bad_include:app", "cannot include 'nowhere': there is no module 'nowhere'"),
        ("bad_included:app", r"ZeroDivisionError: division by zero \(divides.py line 2"),
    ],
)
def test_a_load_error_is_reported_with_its_location(spec: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message) as caught:
        open_app(arguments(spec))
    assert "\n" not in str(caught.value)


def test_a_celery_app_is_recognized() -> None:
    (Path.cwd() / "old.py").write_text(
        "class Celery: ...\nCelery.__module__ = 'celery.app.base'\napp = Celery()\n"
    )
    with pytest.raises(ConfigError, match="old:app is a Celery app: run it with `celery -A old`"):
        load_app("old:app")


@pytest.mark.parametrize("spec", ["script:app", "exits_on_load:app"])
def test_a_module_that_exits_on_import_is_reported(spec: str) -> None:
    with pytest.raises(CommandFailed, match=r"ended the program \(exit 3\): is it a script\?"):
        open_app(arguments(spec))


def test_a_store_error_during_import_keeps_its_type() -> None:
    with pytest.raises(StoreFull):
        load_app("full:app")


def test_a_store_url_needs_no_app(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKMQ_APP", "nowhere:app")
    assert open_store(arguments(transport="memory://")).config.transport == "memory://"
    monkeypatch.delenv("TASKMQ_APP")
    monkeypatch.setenv("TASKMQ_TRANSPORT", "sqlite:///x.db")
    assert open_store(arguments()).config.transport == "sqlite:///x.db"


def test_the_app_comes_from_the_environment_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKMQ_APP", "good:app")
    assert open_store(arguments()) is open_app(arguments()) is sys.modules["good"].app


def test_a_missing_app_and_store_are_reported_with_advice() -> None:
    with pytest.raises(ConfigError, match=r"no app given: pass --app module:attribute or set"):
        open_app(arguments())
    with pytest.raises(ConfigError, match=r"no store given: .* or pass --transport URL"):
        open_store(arguments())


def test_app_and_transport_together_are_refused() -> None:
    with pytest.raises(ConfigError, match="pass --app or --transport, not both"):
        open_store(arguments("good:app", "memory://"))


@pytest.mark.parametrize(
    ("spec", "file", "source"),
    [
        ("proj", "proj/celery.py", "app = {}"),
        ("proj", "proj/celery.py", "queue = {}"),
        ("proj", "proj/__init__.py", "celery_app = {}"),
        ("proj.celery", "proj/celery.py", "app = {}"),
        ("proj.web", "proj/web.py", "app = object(); celery = {}"),
        ("proj.web.queue", "proj/web.py", "queue = {}"),
    ],
)
def test_a_celery_app_is_found_as_celery_finds_it(spec: str, file: str, source: str) -> None:
    Path("proj").mkdir()
    Path("proj/__init__.py").touch()
    made = "Celery(broker='sqlite:///found.db', set_as_current=False)"
    Path(file).write_text(f"from celery import Celery\n{source.format(made)}")
    assert open_store(arguments(spec)).config.transport.endswith("found.db")
