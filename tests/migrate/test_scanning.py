"""Which files and functions are read, and that reading them ends."""

import pytest
from tests.migrate.test_plan import APP, PROJECT, convert
from tests.migrate.tools import migrate

from taskmq_migrate.index.facts import Facts, ModuleFacts
from taskmq_migrate.parsing.pruning import unrelated_tests

TASK = "from main import app\n\n\n@app.task\ndef send(to): ...\n"


def test_functions_that_return_each_other_are_visited_once():
    names = [f"f{number}" for number in range(30)]
    factories = dict.fromkeys(names, tuple(f"m.{each}" for each in names))
    plain = ModuleFacts("m.py", "m", factories=factories, names=frozenset(names))
    assert not Facts([plain]).makes_app("m.f0")
    factories["f29"] += ("celery.Celery",)
    assert Facts([plain]).makes_app("m.f0")


def test_classes_and_star_imports_in_a_cycle_are_visited_once():
    names = [f"m{number}" for number in range(30)]
    bases = {"A": tuple(f"{each}.A" for each in names)}
    facts = Facts(
        ModuleFacts(f"{each}.py", each, stars=tuple(names), classes=bases, names=frozenset("A"))
        for each in names
    )
    assert facts.canonical("m0.missing") == "m0.missing"
    assert not facts.is_task_class("m0.A")


def test_an_expression_that_is_too_deep_fails_only_its_file():
    deep = "import celery\nx = a" + ".b()" * 700 + "\n"
    run = migrate({**PROJECT, "deep.py": deep}, to="native", planned=True)
    assert [each.path for each in run.result.failed] == ["deep.py"]
    assert "@task(" in run.files["jobs.py"]


@pytest.mark.parametrize("path", ["deploy/celery.py", "deploy/celery/__init__.py", "a/taskmq.py"])
def test_a_file_named_like_a_library_does_not_hide_it(path):
    assert convert({**PROJECT, path: "CELERY_DEBUG = False\n"}).result.plan.finished


@pytest.mark.parametrize(
    ("head", "decorator"),
    [
        ("from . import app", "app.task"),
        ("from shop import (\n    main,\n)", "main.app.task"),
        ("from shop.compat import shared_task", "shared_task"),
    ],
)
def test_a_task_is_found_in_a_file_that_never_names_celery(head, decorator):
    files = {
        "shop/__init__.py": "from shop.main import app\n",
        "shop/main.py": APP,
        "shop/compat.py": "from celery import shared_task\n",
        "shop/jobs.py": f"{head}\n\n\n@{decorator}\ndef send(): ...\n",
    }
    assert [each.name for each in convert(files).result.plan.tasks] == ["shop.jobs.send"]


def test_a_settings_module_is_read_although_it_never_names_celery():
    main = f'{APP}app.config_from_object("options")\n'
    run = convert({**PROJECT, "main.py": main, "options.py": 'task_serializer = "yaml"\n'})
    assert "TMQ102" in run.files["options.py"]


@pytest.mark.parametrize(
    ("body", "is_skipped"),
    [
        ("assert total() == 3", True),
        ('patch("jobs.send.apply_async")', True),
        ("send(1)", False),
        ("ALL[0](1)", False),
        ("other.delay(1)", False),
        ("from jobs import other", False),
        ("settings.CELERY_TASK_ALWAYS_EAGER = True", False),
    ],
)
def test_only_unrelated_tests_are_skipped(body, is_skipped):
    text = f"from jobs import send\nALL = [send]\n\n\n@mark\ndef test_it():\n    {body}\n"
    assert bool(unrelated_tests(text, lambda name: name in ("send", "test_it"))) == is_skipped


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_edits_between_skipped_tests_are_made_in_the_right_place(newline):
    skipped = '    @mark\n    def test_other(self):\n        assert "é" \\\n            == 1\n'
    text = (
        f"import jobs\n\n\nclass TestIt:\n{skipped}{skipped}\n"
        f'    def test_it(self):\n        patch("celery.Task.delay")\n{skipped}'
    ).replace("\n", newline)
    run = convert({"main.py": APP, "jobs.py": TASK, "test_it.py": text})
    assert run.files["test_it.py"] == text.replace("celery.Task", "taskmq.compat.CeleryMethods")


def test_a_converted_test_is_still_read():
    test = (
        "from celery.result import AsyncResult\n\n\ndef test_it():\n    AsyncResult('1').parent\n"
    )
    files = {"shop/__init__.py": "", "shop/main.py": APP, "jobs.py": PROJECT["jobs.py"]}
    plan = convert({**files, "test_it.py": test}).result.plan
    assert [each.rule for each in plan.blockers] == ["TMQ142"]


@pytest.mark.parametrize("path", ["jobs.py", "tests/test_jobs.py"])
def test_a_task_that_is_named_like_a_test_is_found(path):
    jobs = "from celery import shared_task\n\n\n@shared_task\ndef test_mail(): ...\n"
    assert "@task\n" in convert({path: jobs}).files[path]
