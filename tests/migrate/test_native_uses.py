"""To the native API: what reads settings, builds a canvas in a test, and runs tasks at once."""

from tests.migrate.tools import migrate

import taskmq

APP = 'from celery import Celery\n\napp = Celery("shop", broker="memory://")\n'
TASKS = "from celery import shared_task\n\n\n@shared_task\ndef add(x, y): ...\n"


def native(path: str, text: str) -> str:
    """One file of a project that has an app and a task."""
    files = {"shop/app.py": APP, "shop/tasks.py": TASKS, path: text}
    return migrate(files, to="native", unsafe=True).files[path]


def test_apply_outside_of_tests_runs_in_the_same_thread() -> None:
    text = native("view.py", "from shop.tasks import add\n\n\ndef view():\n    add.apply((1, 2))\n")
    assert "compat.celery_apply(add.call(1, 2))" in text


def test_what_is_required_brings_the_engine() -> None:
    run = migrate({"requirements.txt": "celery[redis]>=5\n", "app.py": APP}, to="native")
    assert run.files["requirements.txt"] == f"celery[redis]==5.6.3+taskmq.{taskmq.__version__}\n"
