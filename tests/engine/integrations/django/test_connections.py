"""A worker renews Django's database connections; an eager job leaves them alone."""

import subprocess
import sys

PROGRAM = """
import django
from django.conf import settings
from django.db import connection
from taskmq import App, Config
from taskmq.testing import eager, worker_for

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}})
app = App(Config(), setup=django.setup)
seen = []

@app.task
def ask():
    connection.ensure_connection()
    seen.append(connection.connection)

with worker_for(app, pool="solo", concurrency=1) as worker:
    ask.delay(), ask.delay()
    worker.run_until_idle()
with eager(app):
    ask.delay(), ask.delay()
print(seen[0] is seen[1], seen[2] is seen[3])
"""


def test_connections_are_closed_between_jobs(tmp_path):
    command = [sys.executable, "-c", PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["False", "True"], done.stderr


ASYNC_PROGRAM = """
import asyncio, django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from taskmq import App, Config
from taskmq.worker import Worker

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": database})
app = App(Config(concurrency=2), setup=django.setup)
seen, both = [], asyncio.Event()

def connect():
    connection.ensure_connection()
    return connection.connection

@app.task
async def ask():
    seen.append(await sync_to_async(connect)())
    if len(seen) == 2:
        both.set()
    await both.wait()

ask.delay(), ask.delay()
Worker(app).run_until_idle(30)
print(seen[0] is seen[1])
for each in seen:
    try:
        each.cursor()
    except Exception as error:
        print("closed" in str(error))
"""


def test_each_async_job_has_a_connection_of_its_own_that_ends_with_it(tmp_path):
    command = [sys.executable, "-c", ASYNC_PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["False", "True", "True"], done.stderr


def test_the_query_log_of_debug_mode_is_cleared_between_jobs(tmp_path):
    program = (
        PROGRAM.replace("settings.configure(", "settings.configure(DEBUG=True, ")
        .replace("connection.ensure_connection()", "connection.cursor().execute('SELECT 1')")
        .replace("seen.append(connection.connection)", "seen.append(len(connection.queries))")
        .replace("seen[0] is seen[1], seen[2] is seen[3]", "*seen")
    )
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.stdout.split() == ["1", "1", "1", "2"], done.stderr
