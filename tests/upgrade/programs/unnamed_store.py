"""``write`` leaves jobs in a store that no setting names; ``drain`` names it, and runs them."""

import os
import sys
from pathlib import Path

from celery_worker import wait_until, worker

from celery import Celery, chord

UPGRADED, RUNS, BACKEND = Path("upgraded"), Path("runs"), os.environ["BACKEND"]


def transport_options():
    if not UPGRADED.exists():
        return {"global_keyprefix": os.environ["PREFIX"]} if os.environ["PREFIX"] else {}
    files = Path(os.environ["XDG_STATE_HOME"]).glob("taskmq/*.db")
    state = next((f"sqlite:///{file}" for file in files), os.environ["STATE"])
    return {"state": state} if state else {}


app = Celery("shop", broker=os.environ["BROKER"], backend=BACKEND)
app.conf.broker_transport_options = transport_options()
if not UPGRADED.exists():
    app.conf.taskmq_wire = os.environ["WIRE"]


@app.task(name="echo")
def echo(value):
    with RUNS.open("a") as file:
        print(value, file=file)
    return value


def runs():
    return sorted(RUNS.read_text().splitlines()) if RUNS.exists() else []


def write():
    echo.delay("single")
    echo.apply_async(["delayed"], countdown=1)
    chord([echo.s("a"), echo.s("b")], echo.s()).delay()
    UPGRADED.touch()


def drain():
    with worker():
        wait_until(lambda: len(runs()) >= 5)
    assert runs() == ["['a', 'b']", "a", "b", "delayed", "single"]


if __name__ == "__main__":
    {"write": write, "drain": drain}[sys.argv[1]]()
