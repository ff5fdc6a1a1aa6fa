"""``store.py write URL`` fills a store; ``store.py drain URL`` checks it and works it off."""

import sys
from decimal import Decimal

from taskmq import App, Config
from taskmq.schedule import cron
from taskmq.scheduler import Schedules
from taskmq.transport import Reservation
from taskmq.worker import Worker
from taskmq.workflow import Workflow, Workflows

app = App(Config(transport=sys.argv[2]))


@app.task(name="double")
def double(amount: Decimal) -> Decimal:
    return amount * 2


@app.task(name="fragile")
def fragile() -> str:
    if sys.argv[1] == "write":
        raise ValueError("not yet")
    return "mended"


def submit(job_id, **options):
    return double.call(Decimal(2)).options(id=job_id, **options).submit()


def write():
    submit("done")
    fragile.call().options(id="dead").submit()
    Worker(app).run_until_idle(60)
    submit("abandoned")
    app.transport.reserve(Reservation(queues={"default": 1}, worker="gone", lease=0.01, limit=1))
    double.submit_many([double.call(Decimal(n)).options(id=f"bulk{n}") for n in range(50)])
    submit("keyed", key="once")
    limits = {} if "without-limits" in sys.argv else {"dedup": "d", "fair_key": "tenant"}
    submit("limited", priority=5, **limits)
    submit("later", eta=86_400)
    submit("revoked").revoke()
    app.pause("slow", reason="maintenance")
    submit("paused", queue="slow")
    flow = Workflow("twice")
    flow.add(double, flow.add(double, Decimal(3), name="first"), name="second")
    flow.submit()
    Schedules(app).add(cron("fragile", "0 9 * * *", name="morning"))


def drain():
    assert app.dead_letters.get("dead").failure.message == "not yet"
    assert submit("again", key="once").id == "keyed"
    assert [(each.queue, each.reason) for each in app.paused()] == [("slow", "maintenance")]
    assert [each.name for each in Schedules(app).all()] == ["morning"]
    app.dead_letters.replay("dead")
    app.resume("slow")
    Worker(app, queues=["default", "slow"]).run_until_idle(60)
    for job_id in ("done", "abandoned", "keyed", "limited", "paused"):
        assert app.result(job_id).get(0) == Decimal(4), job_id
    assert [app.result(f"bulk{n}").get(0) for n in range(50)] == list(range(0, 100, 2))
    assert app.result("dead").get(0) == "mended"
    assert [app.result(each).state for each in ("later", "revoked")] == ["QUEUED", "REVOKED"]
    assert [state for _, state in Workflows(app).all()] == ["SUCCEEDED"]


with app:
    {"write": write, "drain": drain}[sys.argv[1]]()
