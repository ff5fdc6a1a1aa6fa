"""Converted code looks as its author would have written it."""

import pytest
from tests.migrate.test_plan import APP, convert
from tests.migrate.tools import migrate

SHARED = "from celery import shared_task\n"
TASK = "\n\n@shared_task\ndef send(): ...\n"


def native(text, **others):
    run = migrate({"shop/__init__.py": "", "shop/jobs.py": text, **others}, to="native")
    assert not run.result.failed
    return run.files["shop/jobs.py"]


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            "\n    # Mail is slow.\n    queue='mail',  # noqa: Q000\n"
            "    time_limit=60,  # seconds\n",
            "\n    # Mail is slow.\n    queue='mail',  # noqa: Q000\n"
            "    hard_timeout=60,  # seconds\n",
        ),
        ("\n    bind=True, time_limit=60\n", "\n    bind=True, hard_timeout=60\n"),
    ],
)
def test_a_decorator_keeps_its_layout_and_comments(before, after, newline):
    text = native(f"{SHARED}@shared_task({before})\ndef send(self): ...\n".replace("\n", newline))
    assert f"@task({after})\n".replace("\n", newline) in text


def test_a_decorator_that_becomes_too_long_is_wrapped():
    options = "bind=True, max_retries=1, default_retry_delay=900, queue='outgoing'"
    text = native(f"{SHARED}@shared_task({options})\ndef send(self): ...\n")
    assert (
        "@task(\n    bind=True,\n    queue='outgoing',\n    retry=celery_retry(max_attempts=2, "
        in text
    )


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            f"import os\n\n{SHARED}from django import db\nfrom yaml import load\n"
            "\nfrom . import a\n",
            "import os\n\nfrom django import db\nfrom taskmq import task\nfrom yaml import load\n"
            "\nfrom . import a\n",
        ),
        (f"{SHARED}\nfrom shop import a\n", "from taskmq import task\n\nfrom shop import a\n"),
        (f"import a\na.patch()\n{SHARED}", "import a\na.patch()\nfrom taskmq import task\n"),
        (f"{SHARED}import yaml\n", "from taskmq import task\nimport yaml\n"),
        (f"{SHARED}from taskmq import App, uuid\n", "from taskmq import App, task, uuid\n"),
        (
            "import os\n\nfrom celery.utils.log import get_task_logger\n\nfrom . import a\n"
            "get_task_logger(1)\n",
            "import os\nfrom logging import getLogger\n\nfrom . import a\ngetLogger(1)\n",
        ),
    ],
)
def test_a_new_import_goes_where_isort_puts_it(before, after):
    assert native(before + TASK * (SHARED in before)).partition("\n\n@task")[0] == after


@pytest.mark.parametrize(
    ("signature", "is_needed"),
    [
        ("(self: Task, a: int, b: list[str] | None, *c: Any) -> dict[str, Optional[float]]", False),
        ("(self, a: dict, b: Literal['x', 1])", False),
        ("(self, a: dict[int, str])", True),
        ("(self, a: list[tuple[int, int]])", True),
        ("(self, a: 'Order')", True),
        ("(self) -> set[int]", True),
    ],
)
def test_convert_is_switched_off_only_where_a_value_would_change(signature, is_needed):
    head = f"from typing import Any, Literal, Optional\n{SHARED}"
    text = native(f"{head}@shared_task(bind=True)\ndef send{signature}: ...\n")
    assert ("convert=False" in text) == is_needed


@pytest.mark.parametrize(("decorator", "is_needed"), [("writing()", False), ("with_user", True)])
def test_convert_is_switched_off_below_a_decorator_that_may_add_arguments(decorator, is_needed):
    helpers = (
        "import contextlib\n@contextlib.contextmanager\ndef writing(): ...\ndef with_user(f): ...\n"
    )
    head = f"{SHARED}from shop.db import with_user, writing\n"
    text = native(f"{head}@shared_task\n@{decorator}\ndef send(): ...\n", **{"shop/db.py": helpers})
    assert ("convert=False" in text) == is_needed


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("'zlib'", "@task(compression='zlib')"),
        ("'xz'", '@task(compression="lzma")'),
        ("'zstd'", """@task(celery={"compression": 'zstd'})"""),
    ],
)
def test_compression_is_kept(given, expected):
    jobs = f"{SHARED}@shared_task(compression={given})\ndef send(): ...\n"
    run = convert({"main.py": APP.replace("redis", "sqs"), "jobs.py": jobs}, "jobs.py")
    assert expected in run.files["jobs.py"]


@pytest.mark.parametrize(
    ("code", "is_finished"),
    [
        ('LOGGING = {"loggers": {"kombu": {}, "celery.task": {}}}', True),
        ('logging.getLogger("celery.beat")', True),
        ('for name in ("kombu", "celery.worker"):\n    logging.getLogger(name)', True),
        ('quiet = record.name in ("celery.worker", "kombu")', True),
        ("from celery.canvas import Signature\ndef run(work: Signature): ...", True),
        ("import celery\ndef run(work: celery.Task): ...", True),
        ('INSTALLED_APPS = ["celery_progress"]', False),
        ('patch("celery.result.GroupResult")', False),
        ('HANDLER = {"class": "celery.app.log.TaskFormatter"}', True),
    ],
)
def test_only_names_that_are_imported_block_the_last_step(code, is_finished):
    run = convert({"main.py": APP, "jobs.py": SHARED + TASK, "other.py": f"{code}\n"})
    assert run.result.plan.finished == is_finished


def test_a_file_with_one_name_per_import_gets_one_name_per_import():
    head = f"from a import b\nfrom a import c\n{SHARED}"
    text = native(f"{head}@shared_task(autoretry_for=ALL, retry_backoff=2)\ndef send(): ...\n")
    assert "from taskmq import Retry\nfrom taskmq import task\n" in text


def test_a_marker_between_imports_follows_a_blank_line():
    assert native("import a\nimport flower\n").startswith("import a\n\n# TODO(taskmq-migrate")


def test_a_module_that_is_named_like_the_app_is_not_the_app():
    other = "from main import app\nfrom .app.conf.timezone import zone\n"
    run = convert({"main.py": APP, "jobs.py": SHARED + TASK, "shop/other.py": other})
    assert run.result.plan.finished
    assert run.files["shop/other.py"] == other
