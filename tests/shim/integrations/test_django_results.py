"""django-celery-results after PostgreSQL has closed the connections that were idle."""

from urllib.parse import urlsplit

import psycopg
import pytest
from tests.inventory.deployment import ClientError, Deployment
from tests.waiting import wait_for

CODE = """
import django
from django.conf import settings
from django.db import transaction

settings.configure(INSTALLED_APPS=["django_celery_results"], DATABASES={{"default": {database}}})
django.setup()

@app.task(name="die", acks_late=False)
def die():
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def database(postgres_url):
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        yield connection


@pytest.fixture
def site(tmp_path, redis_url, postgres_url):
    url = urlsplit(postgres_url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:]}
    database |= {"USER": url.username, "PASSWORD": url.password or ""}
    database |= {"HOST": url.hostname, "PORT": url.port}
    site = Deployment(tmp_path, redis_url)
    settings = {"result_backend": "django-db", "task_track_started": True, "taskmq_wire": "celery"}
    site.write(CODE.format(database=database), **settings)
    site.client("from django.core import management; management.call_command('migrate')")
    yield site
    site.close()


def cut(database):
    database.execute("""
        select pg_terminate_backend(pid, 60000) from pg_stat_activity
        where datname = current_database() and pid <> pg_backend_pid() and usename is not null
    """)


def wait_for_row(database, task_id, state):
    query = "select status from django_celery_results_taskresult where task_id = %s"
    wait_for(lambda: database.execute(query, [task_id]).fetchone() == (state,), task_id)


def test_the_worker_stores_every_outcome_on_a_new_connection(site, database):
    site.worker()
    for turn in "12":  # the first turn opens the connections of the main process
        cut(database)
        site.client(f"echo.apply_async(task_id='expired{turn}', expires=-1)")
        wait_for_row(database, f"expired{turn}", "REVOKED")
        cut(database)
        site.client(f"chord([die.s(), echo.s()], echo.s().set(task_id='body{turn}')).delay()")
        wait_for_row(database, f"body{turn}", "FAILURE")
    site.client("block.apply_async(task_id='long')")
    site.notes("gate", 1)
    cut(database)
    site.open_gate()
    wait_for_row(database, "long", "SUCCESS")
    assert site.client("app.AsyncResult('long').state") == "SUCCESS"


def test_a_lost_transaction_is_not_continued_on_a_new_connection(site, database):
    site.client("block = transaction.atomic(); block.__enter__(); app.backend.get_state('any')")
    cut(database)
    with pytest.raises(ClientError):
        site.client("app.backend.mark_as_done('inside', 1)")
    assert database.execute("select * from django_celery_results_taskresult").fetchall() == []
