"""The ways in which a job can arrive, and what the manual says of each rule for them."""

import asyncio
import datetime
import json
import re
import sqlite3
import time
from contextlib import ExitStack, closing
from decimal import Decimal
from pathlib import Path

import psycopg
from starlette.testclient import TestClient

from taskmq import App, Config, Middleware, QueueConfig
from taskmq.jobs.failures import describe
from taskmq.schedule import every
from taskmq.scheduler.template import job_of, template_of
from taskmq.testing import FakeClock, worker_for
from taskmq.transport import DeadLetter, Release, Reservation
from taskmq.web import create_app
from taskmq.workflow import Workflow

PAGE = Path(__file__).parents[3] / "docs/reference/combinations.md"
FAILURE = describe(ValueError())
HOUR = 3600.0
LONG = 100_000.0


def documented_cells():
    """``holds``, ``refused`` or ``warned``, by rule and way."""
    text = PAGE.read_text().partition("\n## ")[0].replace("`", "")
    ways = re.split(r",\s", re.search(r"(?s)can arrive: (.+?)\.\s", text)[1])
    cells = {}
    for row in re.findall(r"^\| (.+)\|$", text, re.MULTILINE)[1:]:
        rules, refused, warned = (cell.strip() for cell in row.split("|"))
        exceptions = dict.fromkeys(refused.split(", "), "refused")
        exceptions |= dict.fromkeys(warned.split(", "), "warned")
        for rule in rules.split("; "):
            cells |= {(rule, way): exceptions.get(way, "holds") for way in ways}
    return cells


class Tenant(Middleware):
    """Sets the header only while a test has a tenant."""

    scope_headers = ("tenant",)
    name = None

    def before_submit(self, call):
        return self.name and call.with_headers({"tenant": self.name})


class Service(ExitStack):
    """An app with tasks, and a second one on its store that has none."""

    def __init__(self, url, folder, *, has_fake_clock):
        super().__init__()
        self.url, self.folder, self.tenant, self.ran = url, folder, Tenant(), []
        self.clock = clock = FakeClock(time.time()) if has_fake_clock else None
        queues = {"slow": QueueConfig(rate_limit="1/h")}
        config = Config(transport=url, queues=queues, outbox=f"sqlite:///{folder}/shop.db")
        self.app = self.enter_context(App(config, clock=clock, middleware=[self.tenant]))
        self.other = self.enter_context(
            App(Config(transport=url), clock=clock, middleware=[self.tenant])
        )

    def task(self, name="task", **policy):
        def record(key: str, value: int = 0):
            self.ran.append((name, key, value))

        return self.app.task(name=name, **policy)(record)

    def work(self):
        with worker_for(self.app, concurrency=1) as worker:
            worker.run_until_idle()

    def reserve(self, limit=10):
        queues = {"default": 1, "slow": 1}
        wanted = Reservation(queues=queues, worker="test", lease=LONG, limit=limit)
        return self.app.transport.reserve(wanted)


def delay(service, calls):
    for task, *args in calls:
        task.delay(*args)


def adelay(service, calls):
    async def submit():
        for task, *args in calls:
            await task.adelay(*args)

    asyncio.run(submit())


def bulk(service, calls):
    service.app.submit_many([task.call(*args) for task, *args in calls])


def by_name(service, calls):
    """The first call is async and reads the declaration; a third finds it in the cache."""

    async def submit():
        for number, (task, *args) in enumerate(calls):
            call = service.other.call(task.name, *args).options(queue=task.policy.queue)
            await call.asubmit() if number % 2 == 0 else call.submit()

    asyncio.run(submit())


def schedule(service, calls):
    """The leader lacks the tasks, so it has only their stored templates."""
    options = {"headers": {"tenant": service.tenant.name}} if service.tenant.name else {}
    for task, *args in calls:
        name, now = service.app._runtime.new_id(), service.app._runtime.clock.now()
        entry = every(task.name, seconds=HOUR, name=name, args=args, options=options)
        due = datetime.datetime.fromtimestamp(now, datetime.timezone.utc)
        job = job_of(service.other, entry, template_of(service.app, entry), due, now)
        service.other.transport.enqueue([job.sealed])


def workflow(service, calls):
    for task, *args in calls:
        flow = Workflow("flow")
        flow.add(task, *args)
        flow.submit()


def outbox(service, calls):
    service.app.outbox.flush()  # creates the table
    with closing(sqlite3.connect(service.folder / "shop.db")) as connection, connection:
        connection.execute("BEGIN IMMEDIATE")
        for task, *args in calls:
            task.call(*args).submit(connection=connection)
    service.app.outbox.flush()


def as_json(args):
    """With a `Decimal` as a number, as other languages write it."""
    return f"[{', '.join(str(a) if isinstance(a, Decimal) else json.dumps(a) for a in args)}]"


def sql(service, calls):
    headers = ', headers => \'{"tenant": "any"}\'' if service.tenant.name else ""
    statement = f"SELECT taskmq.submit(%s::text, %s::jsonb{headers})"
    with psycopg.connect(service.url) as connection:
        for task, *args in calls:
            connection.execute(statement, (task.name, as_json(args)))


def http(service, calls):
    site = create_app(service.app, allow_submit=True)
    client = service.enter_context(TestClient(site, "http://localhost", client=("127.0.0.1", 1)))
    for task, *args in calls:
        body = f'{{"task": "{task.name}", "args": {as_json(args)}}}'
        headers = {"Content-Type": "application/json"}
        assert client.post("/api/jobs/submit", content=body, headers=headers).status_code == 200


def replay(service, calls):
    """All jobs fail and are replayed. A unique one fails before the next call can be merged."""
    app, letters = service.app, []
    for group in [[call] for call in calls] if calls[0][0].policy.unique else [calls]:
        ids = [task.delay(*args).id for task, *args in group]
        letters += ids
        for _ in ids:
            service.clock.advance(HOUR)  # for debounces and rates
            app.transport.settle(
                [
                    DeadLetter(job, "rejected", FAILURE) if job.job_id in ids else Release(job)
                    for job in service.reserve()
                ]
            )
    service.clock.advance(HOUR)
    for job_id in letters:
        app.dead_letters.replay(job_id)


WAYS = {
    "delay": delay,
    "adelay": adelay,
    "bulk": bulk,
    "by name": by_name,
    "schedule": schedule,
    "workflow": workflow,
    "outbox": outbox,
    "SQL": sql,
    "HTTP": http,
    "replay": replay,
}
