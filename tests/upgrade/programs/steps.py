"""``steps.py write URL`` leaves jobs in each kind of wait, unique keys, history and job logs."""

import io
import json
import logging
import sys
from contextlib import redirect_stdout
from decimal import Decimal

from taskmq import App, Config, current_task
from taskmq.cli.main import main
from taskmq.worker import Worker

PHASE, URL = sys.argv[1:]
app = App(Config(transport=URL, job_logs=True))
items = []


def price() -> Decimal:
    return Decimal("1.50" if PHASE == "write" else "9.99")


@app.task(name="child", queue="later")
def child(number: int) -> int:
    return number + 1


@app.task(name="parent")
def parent() -> list:
    context = current_task()
    return [repr(context.step("price", price)), context.run("child", child.call(1))]


@app.task(name="sleeper")
def sleeper() -> str:
    current_task().sleep("night", "1d" if PHASE == "write" else 0)
    return PHASE


@app.task(name="listener")
def listener() -> list:
    logging.getLogger("shop").warning("logged during %s", PHASE)
    return [current_task().wait_for(name) for name in ("consumed", "late", "early", "early")]


@app.task(name="importer")
def importer() -> None:
    for item in current_task().iterate("rows", range(4)):
        if (PHASE, item) == ("write", 2):
            raise ValueError("not yet")
        items.append(item)


@app.task(name="index", queue="later", unique="{shop}")
def index(shop: int) -> int:
    return shop


@app.task(name="save", queue="later", unique="draft", debounce=3600)
def save(text: str) -> str:
    return text


@app.task(name="counted")
def counted() -> None: ...


def command(*words):
    with redirect_stdout(io.StringIO()) as output:
        assert main([*words, "--transport", URL]) == 0
    return output.getvalue()


def write():
    for call in (parent.call(), sleeper.call(), listener.call(), importer.call()):
        call.options(id=call.task.name).submit()
    index.call(7).options(id="index").submit()
    save.call("old").options(id="save").submit()
    counted.submit_many([(), ()])
    app.result("listener").signal("consumed", 1)
    app.result("listener").signal("early", 3, key="form")
    Worker(app, queues=["default"]).run_until_idle(60)


def drain():
    assert (index.delay(7).id, save.delay("new").id) == ("index", "save")
    app.result("listener").signal("early", "a repeat", key="form")
    app.result("listener").signal("early", 4)
    app.result("listener").signal("late", 2)
    app.dead_letters.replay("importer")
    counted.delay()
    for job_id in ("sleeper", "save"):
        Worker(app, queues=["default", "later"]).run_until_idle(60)
        assert not app.result(job_id).ready()
        app.result(job_id).run_now()
    Worker(app, queues=["default", "later"]).run_until_idle(60)
    expected = {
        "parent": ["Decimal('1.50')", 2],
        "sleeper": "drain",
        "listener": [1, 2, 3, 4],
        "index": 7,
        "save": "new",
    }
    assert {job_id: app.result(job_id).get(0) for job_id in expected} == expected
    assert items == [2, 3]
    log = command("inspect", "listener")
    assert log.index("logged during write") < log.index("logged during drain")
    history = json.loads(command("stats", "--task", "counted", "--json"))
    assert [each["attempts"] for each in history["tasks"]] == [3], history


with app:
    {"write": write, "drain": drain}[PHASE]()
