"""Jobs that are submitted inside atomic() follow the transaction, wherever the store is."""

import sys
from urllib.parse import urlsplit

import pytest
from tests.launcher import run_command


def database_at(url):
    parts = urlsplit(url)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": parts.path[1:],
        "USER": parts.username,
        "HOST": "localhost",
        "PORT": parts.port,
    }


@pytest.mark.parametrize(("file", "mode"), [("jobs.db", "on_commit"), ("shop.db", "transaction")])
def test_atomic_works_with_a_sqlite_store(project, file, mode):
    project.configure(TASKMQ={"TRANSPORT": f"sqlite:///{file}"}, EXPECTED_MODE=mode)
    project.pass_cases("cases_atomic.py")


def test_atomic_works_with_a_postgres_store_in_the_same_database(project, postgres_url):
    project.configure(
        TASKMQ={"TRANSPORT": postgres_url},
        DATABASE=database_at(postgres_url),
        EXPECTED_MODE="transaction",
    )
    project.pass_cases("cases_atomic.py")


def test_atomic_works_with_a_redis_store(project, redis_url):
    project.configure(TASKMQ={"TRANSPORT": redis_url}, EXPECTED_MODE="on_commit")
    project.pass_cases("cases_atomic.py")


def test_atomic_works_with_a_redis_store_and_an_outbox(project, redis_url, postgres_url):
    project.configure(
        TASKMQ={"TRANSPORT": redis_url, "OUTBOX": postgres_url},
        DATABASE=database_at(postgres_url),
        EXPECTED_MODE="transaction",
    )
    project.pass_cases("cases_atomic.py")


BEFORE_MIGRATE = """
import django, taskmq
from django.conf import settings
from django.db import connection, transaction

settings.configure(
    INSTALLED_APPS=["taskmq.integrations.django"],
    TASKMQ={"TRANSPORT": "sqlite:///shop.db?busy_timeout=0.1"},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}},
)
django.setup()
with transaction.atomic():
    connection.cursor().execute("CREATE TABLE orders (id)")
    taskmq.task(name="ship")(lambda: None).delay()
"""


def test_a_first_submit_that_is_locked_out_by_its_own_block_asks_for_migrate(tmp_path):
    command = [sys.executable, "-c", BEFORE_MIGRATE]
    ran = run_command(command, cwd=tmp_path, preload="taskmq django")
    assert "run manage.py migrate first" in ran.stderr.splitlines()[-1]
