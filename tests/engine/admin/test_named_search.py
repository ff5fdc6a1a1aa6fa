"""A search for ``name=value`` finds the jobs with exactly that argument."""

import json
import uuid

import pytest
from msgspec import Raw
from msgspec.json import encode
from msgspec.structs import replace
from tests.engine.admin.crawl import dashboard

from celery import Celery
from taskmq import App, Config
from taskmq.admin.job_rows import JobRows
from taskmq.cli.main import main
from taskmq.jobs.envelope import load
from taskmq.transport.event_source import TEXT


def bill(customer, password="", other_customer=0):
    pass


@pytest.fixture
def app(tmp_path):
    with App(Config(transport=f"sqlite:///{tmp_path}/jobs.db")) as made:
        made.task(name="bill")(bill)
        yield made


@pytest.mark.parametrize(
    ("text", "same", "others"),
    [
        ("customer=42", [42, "42", 42.0], [421, 142, -42, [42], {"customer": 42}, "customer=42"]),
        ("customer='42'", ["42"], [42]),
        ("customer = ada l", ["ada l"], ["Ada L", "ada lo"]),
        ("customer=1", [1], [True]),
        ("customer=None", [None], [0, ""]),
        ("customer=4_2", ["4_2"], [42]),
        ("customer=[1, 2]", [[1, 2]], [[1, 2, 3]]),
        ("customer=7, other_customer=42", [7], [70]),
        ("password=plum", [], [1]),
        ("password=***", [], [1]),
        ("customer=plum", [], ["plum"]),
        ("customer=redis://:pear@db", [], ["redis://:pear@db"]),
    ],
)
def test_a_value_matches_by_position_by_keyword_and_in_an_event(app, text, same, others):
    def matches(value):
        named = {"customer": value, "password": "plum", "other_customer": 42}
        task, args = app.tasks["bill"], tuple(named.values())
        job = task.delay(*args).record
        printed = {"args": Raw(encode(repr(args))), "kwargs": Raw(b'"{}"')}
        event = replace(job, envelope=encode(replace(load(job.envelope), codec=TEXT, **printed)))
        jobs = (job, task.delay(**named).record, event)
        return {JobRows(app._runtime, None).has_argument(each, text) for each in jobs}

    assert list(map(matches, same + others)) == [{True}] * len(same) + [{False}] * len(others)


def test_a_bulk_action_takes_the_exact_matches_of_a_celery_task(redis_url):
    with Celery(broker=redis_url, set_as_current=False) as celery:
        task = celery.task(name="bill", bind=True, shared=False)(lambda self, customer: None)
        key = uuid.UUID(int=5)
        jobs = [task.delay(42), task.delay(customer=42), task.delay(421), task.delay(key)]
        with dashboard(celery) as client:
            for value, expected in ((42, jobs[:2]), (key, jobs[3:])):
                page = client.get("/api/jobs", params={"argument": f"customer={value}"}).json()
                assert {job["id"] for job in page["jobs"]} == {job.id for job in expected}
            reply = client.post("/api/matches/revoke", json={"argument": "customer=42"})
        assert reply.json()["count"] == 2


def test_without_the_app_positional_arguments_are_left_out_with_a_warning(app, capsys):
    task, url = app.tasks["bill"], app.config.transport
    named, positional, _ = task.delay(customer=42), task.delay(42), task.delay(customer=421)
    main(["jobs", "--transport", url, "--argument", "customer=42", "--json"])
    printed = capsys.readouterr()
    assert [job["id"] for job in json.loads(printed.out)] == [named.id]
    with App(Config(transport=url)) as bare, dashboard(bare) as client:
        page = client.get("/jobs?argument=customer%3D42").text
        reply = client.post("/api/matches/revoke", json={"argument": "customer=42"}).text
    assert all("Left out 1 job that may match" in text for text in (printed.err, page, reply))
    assert (named.state, positional.state) == ("REVOKED", "QUEUED")
