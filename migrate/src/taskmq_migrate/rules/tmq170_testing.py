"""Tests: changed settings, and the fixtures of ``celery.contrib.pytest``."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.arguments import Arguments, comma_separated, dict_items
from taskmq_migrate.kinds import is_test_file
from taskmq_migrate.model import Example, Page, Site, Target
from taskmq_migrate.names import literal_text
from taskmq_migrate.native.flows import method_call
from taskmq_migrate.native.mocks import target_count
from taskmq_migrate.native.readers import is_made_here
from taskmq_migrate.native.references import AppReference, app_at
from taskmq_migrate.native.sources import DJANGO
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule
from taskmq_migrate.settingfacts import is_setting, key_of, named_values
from taskmq_migrate.settingnames import OLD_TO_NEW

__all__ = ["RULE"]

EAGER = {"task_always_eager": "", "task_eager_propagates": "propagates="}
OVERRIDE = "the app does not notice this change; use django.test.override_settings"
WORKER = "use the taskmq_worker fixture, and call its run_until_idle()"
FIXTURES = {
    "celery_app": "use the taskmq_app fixture, or taskmq.testing.isolated(app)",
    "celery_config": "return App(Config(...)) from a fixture named taskmq_app",
    "celery_session_app": "use the taskmq_app fixture",
    "celery_session_worker": WORKER,
    "celery_worker": WORKER,
    "celery_worker_parameters": "use taskmq.testing.worker_for(app, pool=..., concurrency=...)",
}


class Testing(PythonRule):
    id = "TMQ170"
    title = "tests' changes of settings are converted, and Celery's fixtures are marked"
    targets = frozenset({Target.NATIVE})
    words = ("elery", "CELERY_", "_eager", *sorted(FIXTURES))
    page = Page(
        why="A test that switches task_always_eager on the app calls taskmq.testing.set_eager. "
        "Django's override_settings keeps working and is left alone; a patch of a setting "
        "becomes one. Other changes to Django's settings, and Celery's pytest fixtures, are "
        "marked.",
        risk="None.",
        examples=(
            Example(
                "test_worker.py",
                before="def test_add(celery_worker):\n    assert add.delay(1, 2).get() == 3\n",
                after="# TODO(taskmq-migrate TMQ170): celery_worker: use the taskmq_worker "
                "fixture, and call its run_until_idle()\n"
                "def test_add(celery_worker):\n    assert add.delay(1, 2).get() == 3\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        if any(each.how == "django" for each in file.facts.configuration):
            yield from _changed_settings(file)
        if is_test_file(file.path):
            yield from _eager_switches(file)
        for function in file.nodes(cst.FunctionDef):
            if function.name.value in FIXTURES and function.decorators:
                yield self._fixture(file, function.name)
            is_test = function.name.value.startswith("test") or function.decorators
            for parameter in function.params.params if is_test else ():
                if parameter.name.value in FIXTURES and parameter.default is None:
                    yield self._fixture(file, parameter.name)

    def _fixture(self, file: PythonFile, name: cst.Name) -> Site:
        return file.mark_at(name, f"{name.value}: {FIXTURES[name.value]}")


def _eager_switches(file: PythonFile) -> Iterator[Site]:
    """``app.conf.task_always_eager = …``, and ``app.conf.update`` of the eager settings."""
    for conf in file.nodes(cst.Attribute):
        if not file.is_conf(conf) or is_made_here(file, conf.value):
            continue
        change, values = _change_of(file, conf)
        values = {OLD_TO_NEW.get(name, name): value for name, value in values.items()}
        values.pop("task_store_eager_result", None)  # An eager app keeps its results.
        if change is None or not values or not values.keys() <= EAGER.keys():
            continue
        app = AppReference(file.code(conf.value))
        if any(each.startswith("celery.") for each in file.names(conf.value)):
            try:
                app = app_at(file, change)
            except Unclear:
                continue  # TMQ101 marks it.
        name, imports = file.import_as("taskmq.testing.set_eager", change)
        given = [(EAGER[each], file.whole(values[each])) for each in EAGER if each in values]
        arguments = comma_separated([(app.text,), *given])
        yield file.convert_at(
            change,
            "an eager switch",
            file.replace(file.span(change), f"{name}(", *arguments, ")"),
            *app.edits,
            imports=(*imports, *app.imports),
            released=(conf.value,) if app.text != file.code(conf.value) else (),
        )


def _change_of(
    file: PythonFile, conf: cst.Attribute
) -> tuple[cst.CSTNode | None, dict[str, cst.BaseExpression]]:
    """The assignment or the ``update`` call that changes ``conf``, and the new values."""
    name, call = method_call(file, conf) or ("", None)
    if name == "update" and call is not None:
        given = Arguments.of(call)
        items = dict_items(given.positional[0]) if given.positional else {}
        return call, {} if given.open or items is None else items | given.keywords
    setting = file.parent(conf)
    target = file.parent(setting) if setting is not None else None
    assignment = file.parent(target) if isinstance(target, cst.AssignTarget) else None
    if isinstance(assignment, cst.Assign) and len(assignment.targets) == 1:
        return assignment, {key_of(setting): assignment.value}
    return None, {}


def _changed_settings(file: PythonFile) -> Iterator[Site]:
    """Changes to Django's settings that a ``DjangoApp`` would miss."""
    for node, name, _ in named_values(file):
        if not _is_celery_setting(name):
            continue
        if isinstance(node, cst.Attribute) and file.is_(node.value, "django.conf.settings"):
            yield file.mark_at(node, f"{name}: {OVERRIDE}")
        elif isinstance(node, cst.Attribute | cst.Arg) and name in OLD_TO_NEW:
            current = f"CELERY_{OLD_TO_NEW[name].upper()}"
            if current != name:
                yield file.mark_at(node, f"{name}: rename it to {current}")
    for call in file.nodes(cst.Call):
        if key_of(call.func) in ("object", "patch", "setattr"):
            for each in call.args[:2]:
                name = (literal_text(each.value) or "").rpartition(".")[2]
                if _is_celery_setting(name):
                    yield _patched_setting(file, call, name)


def _patched_setting(file: PythonFile, call: cst.Call, name: str) -> Site:
    """``patch.object(settings, name, value)`` becomes ``override_settings(name=value)``."""
    given, count, parent = Arguments.of(call), target_count(call), file.parent(call)
    is_django = literal_text(call.args[0].value) == f"{DJANGO}.{name}" or file.is_(
        call.args[0].value, DJANGO
    )
    is_scoped = (isinstance(parent, cst.WithItem) and parent.asname is None) or (
        isinstance(parent, cst.Decorator) and isinstance(file.parent(parent), cst.FunctionDef)
    )
    is_plain = count and len(given.positional) == count + 1 and given.keywords.keys() <= {"create"}
    current = f"CELERY_{OLD_TO_NEW[name].upper()}" if name in OLD_TO_NEW else name
    if not (is_django and is_scoped and is_plain) or current != name:
        return file.mark_at(call, f"{name}: {OVERRIDE}")
    text, imports = file.import_as("django.test.override_settings", call)
    edit = file.swap(call, f"{text}({name}=", given.positional[-1], ")")
    released = (call.func, call.args[0].value)
    return file.convert_at(call, "an override", edit, imports=imports, released=released)


def _is_celery_setting(name: str) -> bool:
    bare = name.removeprefix("CELERY_").lower()
    return name.startswith("CELERY") and (name in OLD_TO_NEW or is_setting(bare))


RULE = Testing()
