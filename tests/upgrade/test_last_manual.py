"""The examples of the last release's manual run on today's source.

`tests/docs` and `tests/shim/app/test_docs.py` run today's examples. This file runs the pages whose
examples have changed since.
"""

import subprocess

import pytest
from tests.docs.pages import TOP, blocks
from tests.docs.test_docs import run_page  # noqa: F401  # a fixture
from tests.upgrade.releases import LAST, python, unpack

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

UPGRADE_STEPS = {
    "docs/celery/getting-started.md": {
        "from taskmq_celery.engine import engine_for\n": "",
        "worker_for(engine_for(app))": "worker_for(app)",
    },
    "docs/howto/django.md": {
        "$ python manage.py check": "$ python manage.py migrate -v 0\n$ python manage.py check"
    },
    "docs/howto/encryption.md": {"taskmq.model.documents": "taskmq.transport"},
    "docs/howto/idempotency.md": {"App(Config())": 'App(Config(transport="memory://"))'},
    "docs/tutorial/first-steps.md": {"worker_for(app)": "worker_for(app, scheduler=False)"},
    "docs/howto/steps.md": {"App(Config(),": 'App(Config(transport="memory://"),'},
}
"""What the changelog's "Upgrading" tells a reader of each page to replace."""
CELERY_APP = "from celery import Celery\napp = Celery('proj', broker='memory://')\n"


def git(*arguments):
    command = ["git", *arguments]
    return subprocess.run(command, cwd=TOP, capture_output=True, text=True, check=False).stdout


def upgraded(name):
    text = git("show", f"{LAST}:{name}")
    for old, new in UPGRADE_STEPS.get(name, {}).items():
        text = text.replace(old, new)
    return text


def changed_examples(name):
    today = (TOP / name).read_text() if (TOP / name).exists() else ""
    kept = {each.text for each in blocks(today)}
    return [each for each in blocks(upgraded(name)) if each.text not in kept]


CHANGED = git("diff", "--name-only", "--no-renames", LAST, "README.md", "docs/*.md").split()
PAGES = sorted({"README.md", *filter(changed_examples, CHANGED)})


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    return unpack(LAST, tmp_path_factory.mktemp("manual"), "README.md", "docs")


@pytest.mark.parametrize("name", PAGES)
def test_the_examples_of_a_page_run(manual, name, run_page):  # noqa: F811  # the fixture
    if name.startswith("docs/celery/"):  # These are fragments of a program.
        for example in changed_examples(name):
            if example.language == "python":
                python("-c", CELERY_APP + example.text)
    else:
        (manual / name).write_text(upgraded(name))
        run_page(manual / name)


def test_each_upgrade_step_applies():
    for name, steps in UPGRADE_STEPS.items():
        assert all(old in git("show", f"{LAST}:{name}") for old in steps), name
