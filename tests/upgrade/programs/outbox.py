"""``outbox.py write STORE DATABASE`` commits jobs to an outbox; ``drain`` relays and runs them."""

import sqlite3
import sys
from contextlib import closing

import psycopg

from taskmq import App, Config
from taskmq.worker import Worker
from taskmq.workflow import Workflow, Workflows

STORE, DATABASE = sys.argv[2:]
app = App(Config(transport=STORE, outbox=DATABASE))


@app.task(name="double")
def double(number: int) -> int:
    return number * 2


def write():
    is_sqlite = DATABASE.startswith("sqlite:///")
    connection = sqlite3.connect(DATABASE[10:]) if is_sqlite else psycopg.connect(DATABASE)
    calls = [double.call(n).options(id=f"job{n}", key=f"key{n}", priority=n) for n in range(3)]
    flow = Workflow("twice")
    flow.add(double, flow.add(double, 3, name="first"), name="second")
    with closing(connection):
        double.submit_many(calls, connection=connection)
        double.call(0).options(id="later", eta=86_400).submit(connection=connection)
        flow.submit(connection=connection)
        connection.commit()
    assert not app.transport.get(["job0"])[0]


def drain():
    assert app.result("job0").state == "QUEUED"
    Worker(app).run_until_idle(60)
    assert [app.result(f"job{n}").get(0) for n in range(3)] == [0, 2, 4]
    assert app.result("later").state == "QUEUED"
    assert [state for _, state in Workflows(app).all()] == ["SUCCEEDED"]


with app:
    {"write": write, "drain": drain}[sys.argv[1]]()
