"""Each rule of a task against each way in which its job can arrive, as the manual's table has it.

The column of django.tasks needs Django 6, and is in ``cases_tasks_backend.py``.
"""

import dataclasses
import datetime
import enum
import json
import uuid
from decimal import Decimal

import psycopg
import pytest
from tests.engine.combinations.arrivals import LONG, WAYS, Service, documented_cells

from taskmq import JobState, current_task
from taskmq.base.warn_once import warned
from taskmq.cli.main import main
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter

CELLS = {cell: status for cell, status in documented_cells().items() if cell[1] != "django.tasks"}
STORES = ["sqlite", "redis", "postgres"]


def arguments(service, jobs):
    return [tuple(service.app.arguments_of(load(job.envelope))[0]) for job in jobs]


def ordered(service, send):
    @service.app.task(name="task", concurrency_key="{key}", ordered=True)
    def task(key: str, value: int):
        service.ran.append(value)
        if value == 1:
            raise current_task().retry(delay=LONG)

    send((task, "ann", 1), (task, "ann", 2), (task, "bob", 3))
    service.work()
    return service.ran == [1, 3]


def concurrency_key(service, send):
    task = service.task(concurrency_key="{key}", concurrency_limit=2)
    send(*[(task, "ann", n) for n in range(3)], (task, "bob", 3))
    return arguments(service, service.reserve()) == [("ann", 0), ("ann", 1), ("bob", 3)]


def rate_limit(service, send):
    task = service.task(rate_limit="1/h", rate_key="{key}")
    send((task, "ann", 1), (task, "ann", 2), (task, "bob", 3))
    return arguments(service, service.reserve()) == [("ann", 1), ("bob", 3)]


def rate_of_queue(service, send):
    task = service.task(queue="slow")
    send((task, "ann", 1), (task, "bob", 2))
    return arguments(service, service.reserve()) == [("ann", 1)]


def fair_key(service, send):
    task = service.task(fair_key="{key}")
    send(*[(task, "ann", n) for n in range(3)], (task, "bob", 3))
    return ("bob", 3) in arguments(service, service.reserve(2))


def unique(service, send):
    task = service.task(unique="{key}")
    send((task, "ann", 1), (task, "ann", 2), (task, "bob", 3))
    service.work()
    return [value for *_, value in service.ran] == [1, 3]


def debounce(service, send):
    task = service.task(unique="{key}", debounce=600, debounce_max_wait=900)
    send((task, "ann", 1), (task, "ann", 2))
    jobs = service.app.transport.find(JobFilter(task="task"))
    delays = [job.visible_at - service.app._runtime.clock.now() for job in jobs]
    return arguments(service, jobs) == [("ann", 2)] and 500 < delays[0] <= 600


def ordered_with_unique(service, send):
    policy = {"concurrency_key": "{key}", "ordered": True, "unique": "{key}"}
    on, off = service.task("on", **policy), service.task("off", **policy)
    send((on, "ann"), (off, "ann"), (on, "ann"))
    service.work()
    return [name for name, *_ in service.ran] == ["on", "off", "on"]


def dedup(service, send):
    task = service.task(dedup="{key}")
    send((task, "ann", 1), (task, "ann", 2), (task, "bob", 3))
    service.work()
    return [value for *_, value in service.ran] == [1, 3]


def scope_headers(service, send):
    task = service.task(unique="{key}", dedup="{key}")
    for value, tenant in enumerate(["acme", "zeta", "acme"]):
        service.tenant.name = tenant
        send((task, "report", value))
        if value:
            service.work()
    return [value for *_, value in service.ran] == [0, 1]


def time_limits(service, send):
    task = service.task(timeout=30, hard_timeout=40, expires=LONG, ack="on_completion")
    send((task, "ann"))
    (job,) = (load(each.envelope) for each in service.reserve())
    lifetime = job.expires_at and round(job.expires_at - job.enqueued_at)
    return (job.timeout, job.hard_timeout, lifetime, job.ack) == (30, 40, LONG, "on_completion")


def digits(service, send):
    @service.app.task(name="task")
    def task(amount: Decimal):
        service.ran.append(str(amount))

    amounts = ["19.90", "1234567890.123456789012"]
    send(*[(task, Decimal(amount)) for amount in amounts])
    service.work()
    return service.ran == amounts


RULES = {
    "ordered": ordered,
    "concurrency_key": concurrency_key,
    "rate_limit": rate_limit,
    "a queue's rate": rate_of_queue,
    "fair_key": fair_key,
    "unique": unique,
    "debounce": debounce,
    "ordered with unique": ordered_with_unique,
    "dedup": dedup,
    "scope_headers": scope_headers,
    "time limits and ack": time_limits,
    "a Decimal's digits": digits,
}


def cases():
    """CI runs each cell on one store, and each rule and way on all. A replay needs a fake clock."""
    for number, (rule, way) in enumerate(CELLS):
        stores = {"SQL": ["postgres"], "replay": ["sqlite"]}.get(way, STORES)
        for store in stores:
            is_in_ci = store == stores[number % len(stores)]
            yield pytest.param(rule, way, store, marks=[] if is_in_ci else [pytest.mark.extended])


def test_the_table_has_every_rule_and_way():
    assert set(CELLS) == {(rule, way) for rule in RULES for way in WAYS}


@pytest.mark.parametrize(("rule", "way", "store"), list(cases()))
def test_a_rule_holds_or_is_refused_or_warned_of(rule, way, store, request, tmp_path, caplog):
    url = f"sqlite:///{tmp_path}/jobs.db"
    if store != "sqlite":
        url = request.getfixturevalue(f"{store}_url")
    warned.clear()
    with Service(url, tmp_path, has_fake_clock=way == "replay") as service:
        started = []

        def send(*calls):
            if not started:
                started.append(service.work())  # a worker declares the tasks
            WAYS[way](service, calls)

        if CELLS[rule, way] == "refused":
            with pytest.raises(psycopg.errors.UndefinedFunction, match="headers"):
                RULES[rule](service, send)
            return
        holds = RULES[rule](service, send)
        warnings = [r.getMessage() for r in caplog.records if r.name == "taskmq.mistakes"]
        if CELLS[rule, way] == "holds":
            assert holds
            assert all("never merged" in text for text in warnings)  # in rules with a unique key
        else:
            (warning,) = warnings
            assert not holds
            assert "never merged" in warning
            service.work()
            jobs = service.app.transport.find(JobFilter(task="task"))
            assert {job.state for job in jobs} == {JobState.SUCCEEDED}


class Kind(enum.Enum):
    LETTER = "letter"


@dataclasses.dataclass
class Order:
    customer: int


def command(service, calls):
    for task, *args in calls:
        words = ["call", "--app", "shop:app", task.name, "--args", json.dumps(args)]
        assert main(words, app=service.app) == 0


@pytest.mark.parametrize("way", [WAYS["HTTP"], WAYS["schedule"], command])
def test_json_arguments_give_the_keys_of_typed_ones(way, tmp_path):
    template, token = "{kind}/{order.customer}/{day:%Y-%m}/{token}", uuid.uuid4()
    with Service(f"sqlite:///{tmp_path}/jobs.db", tmp_path, has_fake_clock=False) as service:

        @service.app.task(name="task", concurrency_key=template, dedup=template)
        def task(kind: Kind, /, order: Order, day: datetime.date, token: uuid.UUID): ...

        task.delay(Kind.LETTER, Order(7), datetime.date(2030, 1, 2), token)
        way(service, [(task, "letter", {"customer": 7}, "2030-01-02", str(token).upper())])
        jobs = [load(job.envelope) for job in service.app.transport.find(JobFilter(task="task"))]
        key = f"Kind.LETTER/7/2030-01/{token}"
        assert [(job.limits[0].key, job.dedup) for job in jobs] == [(key, key)] * 2


@pytest.mark.parametrize("way", [WAYS["HTTP"], WAYS["schedule"], command])
def test_a_json_argument_that_does_not_fit_its_type_gives_its_own_key(way, tmp_path):
    with Service(f"sqlite:///{tmp_path}/jobs.db", tmp_path, has_fake_clock=False) as service:

        @service.app.task(name="task", concurrency_key="{kind}")
        def task(kind: Kind): ...

        way(service, [(task, "parcel")])
        (job,) = service.app.transport.find(JobFilter(task="task"))
        assert load(job.envelope).limits[0].key == "parcel"
