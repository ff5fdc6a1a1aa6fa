"""Mark the fixtures of ``celery.contrib.pytest``."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

FIXTURES = frozenset(
    f"celery_{each}"
    for each in ("app", "config", "session_app", "session_worker", "worker", "worker_parameters")
)
ADVICE = "this fixture needs a Celery app; use the project's app, with task_always_eager"


class Testing(PythonRule):
    id = "TMQ170"
    title = "Celery's pytest fixtures are marked"
    words = ("elery", *sorted(FIXTURES))
    page = Page(
        why="The fixtures of celery.contrib.pytest need a Celery app. A test's changes to app.conf "
        "and to the settings keep working.",
        risk="None.",
        examples=(
            Example(
                "test_worker.py",
                after=f"# TODO(taskmq-migrate TMQ170): celery_worker: {ADVICE}\n"
                "def test_add(celery_worker):\n    assert add.delay(1, 2).get() == 3\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for function in file.nodes(cst.FunctionDef):
            is_fixture = any("fixture" in file.code(each) for each in function.decorators)
            if function.name.value in FIXTURES and is_fixture:
                yield self._fixture(file, function.name)
            is_test = function.name.value.startswith("test") or is_fixture
            parameters = [each for each in function.params.params if each.name.value != "self"]
            mocks = sum("patch" in file.code(each) for each in function.decorators)
            for parameter in parameters[mocks:] if is_test else ():
                if parameter.name.value in FIXTURES and parameter.default is None:
                    yield self._fixture(file, parameter.name)
        for call in file.nodes(cst.Call):
            for each in call.args if key_of(call.func) == "usefixtures" else ():
                if (name := literal_text(each.value) or "") in FIXTURES:
                    yield file.mark_at(call, f"{name}: {ADVICE}")

    def _fixture(self, file: PythonFile, name: cst.Name) -> Site:
        return file.mark_at(name, f"{name.value}: {ADVICE}")


RULE = Testing()
