"""An app that the project keeps in an attribute, as FastAPI projects do."""

import pytest
from tests.migrate.test_plan import APP, JOBS, convert

FILES = {
    "factory.py": "from celery import Celery\ndef create_celery():\n"
    '    return Celery("shop", broker="redis://db")\n',
    "web.py": "from fastapi import FastAPI\nfrom factory import create_celery\n"
    "def create_app():\n    app = FastAPI()\n    app.celery_app = create_celery()\n"
    "    return app\n",
    "main.py": "from web import create_app\napp = create_app()\ncelery = app.celery_app\n",
    "jobs.py": JOBS,
    "Procfile": "worker: celery -A main.celery worker\n",
}


def test_an_app_in_an_attribute_reaches_the_last_step():
    run = convert(FILES)
    assert run.result.plan.finished
    assert "ConvertedApp(" in run.files["factory.py"]
    assert run.files["Procfile"].startswith("worker: taskmq -A main:celery worker")
    assert convert(run.files).files == run.files


@pytest.mark.parametrize(
    "use", ["request.app.celery_app.events", "queue = request.app.celery_app\n    queue.events"]
)
def test_uses_of_the_attribute_are_checked(use):
    run = convert({**FILES, "views.py": f"def view(request):\n    {use}\n"})
    assert not run.result.plan.finished
    assert "TMQ118): events" in run.files["views.py"]


def test_an_attribute_with_a_librarys_app_holds_the_last_step_back():
    web = FILES["web.py"].replace("from factory", "from vendor")
    assert not convert({**FILES, "web.py": web}).result.plan.finished


def test_the_last_step_belongs_to_the_global_app():
    producer = "from celery import Celery\ndef publish():\n    Celery().send_task('a')\n"
    run = convert({"a_producer.py": producer, "main.py": APP, "jobs.py": JOBS})
    assert run.result.plan.app == "main.py"
