"""A store with a job in every state that the dashboard's tests need."""

from types import SimpleNamespace

from taskmq import App, Config, current_task
from taskmq.schedule import cron
from taskmq.scheduler import Schedules
from taskmq.testing import worker_for
from taskmq.workflow import Workflow

MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>"


def make_shop(url):
    app = App(Config(transport=url))

    @app.task(name="send", queue="email")
    def send(to, token=None):
        current_task().progress("SENDING", {"done": 1, "total": 2})
        if "@" not in to:
            raise ValueError(f"bad address {to}")
        return to

    @app.task(name="step")
    def step(*values, fail=False):
        if fail and shop.broken:
            raise OSError("disk full")
        return len(values)

    def work():
        with worker_for(app) as worker:
            worker.run_until_idle()

    shop = SimpleNamespace(app=app, send=send, step=step, work=work, broken=True)
    shop.done = send.delay("a@example.org").id
    shop.dead = [send.delay(MARKUP, token="s3cret").id, send.delay("nobody").id]  # noqa: S106
    flow = Workflow("import")
    first = flow.add(step)
    flow.add(step, [flow.add(step, first, fail=number == 3) for number in range(8)])
    shop.run = flow.submit()
    work()
    shop.queued = send.delay("b@example.org").id
    Schedules(app).add(cron("step", "0 6 * * *", name="daily/report"))
    return shop
