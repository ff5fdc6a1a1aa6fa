"""``write URL`` interrupts loops that keep a state, and leaves a debounced call with its time."""

import sys
import time
from datetime import date
from decimal import Decimal

from taskmq import App, Config, current_task
from taskmq.client.prepared_submit import PreparedSubmit
from taskmq.testing import FakeClock
from taskmq.worker import Worker

PHASE, URL = sys.argv[1:]
DEBOUNCED = {"name": "save", "unique": "{{draft}}", "debounce": 3600}
app = App(Config(transport=URL))
app.task(**DEBOUNCED)(lambda text: text)


@app.task(name="add_up")
def add_up(stop: str) -> list:
    context, state = current_task(), {"total": Decimal(0), "seen": [], "day": None}
    for amount in context.iterate("amounts", [10, 20, 30], state=state):
        if (PHASE, amount, stop) == ("write", 30, "error"):
            raise ValueError("not yet")
        if (amount, stop) == (30, "wait"):
            context.wait_for("go")
        state["total"] += amount
        state["seen"].append(PHASE)
        state["day"] = state["day"] or date(2026, 1, amount)
    return [repr(state["total"]), state["seen"], repr(state["day"])]


def write():
    for stop in ("error", "wait"):
        add_up.call(stop).options(id=stop).submit()
    app.tasks["save"].call("newer").options(id="save").submit()
    Worker(app).run_until_idle(60)


def drain():
    with App(Config(transport=URL), clock=FakeClock(time.time() - 600)) as earlier:
        call = earlier.task(**DEBOUNCED)(lambda text: text).call("older, but committed late")
        assert [each.job_id for each in PreparedSubmit(earlier._runtime, [call]).store()] == [
            "save"
        ]
    app.result("save").run_now()
    app.dead_letters.replay("error")
    app.result("wait").signal("go")
    Worker(app).run_until_idle(60)
    expected = ["Decimal('60')", ["write", "write", "drain"], "datetime.date(2026, 1, 10)"]
    assert [app.result(stop).get(0) for stop in ("error", "wait")] == [expected] * 2
    assert app.result("save").get(0) == "newer"


with app:
    {"write": write, "drain": drain}[PHASE]()
