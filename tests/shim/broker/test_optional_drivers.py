"""A deployment needs only the client library of its own broker."""

import subprocess
import sys

PROGRAM = """
import sys

sys.modules.update(dict.fromkeys(["psycopg", "redis", "sqlalchemy", "boto3", "botocore"]))

import celery.bin.doctor
import celery.bin.rollback
from celery import Celery
from celery.contrib.testing.worker import start_worker

app = Celery("tasks", broker=sys.argv[1], backend="rpc://")

@app.task
def double(number):
    return 2 * number

with start_worker(app, perform_ping_check=False):
    assert double.delay(4).get(timeout=60) == 8
"""


def test_rabbitmq_works_without_the_other_drivers(rabbitmq_url, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    command = [sys.executable, "-c", PROGRAM, rabbitmq_url]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
