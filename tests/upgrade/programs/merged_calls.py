"""``merged_calls.py write URL`` leaves unique calls that were merged after they had got their ids:
after Django's commit, through the outbox, and on PostgreSQL beside an open transaction."""

import json
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import django
import psycopg
from django.conf import settings
from django.db import transaction

import taskmq
from taskmq.worker import Worker

PHASE, URL = sys.argv[1:]
IDS = Path("ids.json")
settings.configure(
    INSTALLED_APPS=["taskmq.integrations.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}},
    TASKMQ={"TRANSPORT": URL},
)
django.setup()
app = taskmq.App(taskmq.Config(transport=URL, outbox="sqlite:///shop.db"))
runs = []


def run(key: str) -> list:
    runs.append(key)
    return [key, taskmq.current_task().wait_for("go", timeout=0, default=None)]


options = {"name": "index", "queue": "later", "unique": "{key}"}
index, index_in_django = app.task(**options)(run), taskmq.task(**options)(run)


def after_commit(key):
    shared = index.delay(key)
    with transaction.atomic():
        return shared.id, index_in_django.delay(key).id


def through_outbox(key):
    shared = index.delay(key)
    with closing(sqlite3.connect("shop.db")) as connection, connection:
        return shared.id, index.call(key).submit(connection=connection).id


def beside_transaction(key):
    with taskmq.App(taskmq.Config(transport=URL)) as direct, psycopg.connect(URL) as connection:
        shared = direct.task(**options)(run).call(key).submit(connection=connection)
        return shared.id, index.delay(key).id


def write():
    ways = [after_commit, through_outbox]
    ways += [beside_transaction] if URL.startswith("postgres") else []
    keys = {f"{way.__name__} {use}": way for way in ways for use in ("signal", "revoke")}
    ids = {key: way(key) for key, way in keys.items()}
    Worker(app, queues=["default"]).run_until_idle(60)
    app.transport.maintain()
    assert all(shared != own for shared, own in ids.values()), ids
    assert app.queue_length("later") == len(ids)
    IDS.write_text(json.dumps(ids))


def drain():
    ids = json.loads(IDS.read_text())
    signalled = [key for key in ids if key.endswith("signal")]
    for key, (shared, own) in ids.items():
        if key in signalled:
            app.result(own).signal("go", 1)
        else:
            assert app.result(own).revoke(), key
            assert app.result(shared).state == "REVOKED", key
    Worker(app, queues=["later"]).run_until_idle(60)
    assert sorted(runs) == sorted(signalled), runs
    for key in signalled:
        assert [app.result(each).get(0) for each in ids[key]] == [[key, 1]] * 2


with app:
    {"write": write, "drain": drain}[PHASE]()
