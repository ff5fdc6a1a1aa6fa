"""Unique and dedup keys never merge different work."""

import itertools

import psycopg
import pytest
from psycopg.types.json import Jsonb

from taskmq import App, Config
from taskmq.errors import JobSkipped
from taskmq.jobs.envelope import load
from taskmq.jobs.limits import render, without_lengths
from taskmq.testing import worker_for

TEMPLATES = ["{a}{b}", "{a}:{b}", "x{a}::{b}:{c}!", "{a}{{{b}}}{c}"]
TEXTS = ["", "1", ":", "1:", ":1", "::", "{", "}"]


@pytest.fixture
def app(each_store):
    with App(Config(transport=each_store)) as made:
        yield made


def work(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def test_each_task_has_its_own_dedup_keys(app):
    ran = []
    tasks = [app.task(name=n, dedup="{order}")(lambda order, n=n: ran.append(n)) for n in "ab"]
    for task in tasks * 2:
        task.delay(7)
    work(app)
    assert ran == ["a", "b"]


def test_a_claim_that_0_5_0_stored_still_matches(app):
    task = app.task(name="t", dedup="{a}{b}")(lambda a, b: "ran")
    repeated, retried, new = task.delay(1, 2), task.delay(3, 4), task.delay(5, 6)
    assert app.transport.acquire("dedup:12", "an earlier job", 3600)
    assert app.transport.acquire("dedup:34", retried.id, 3600)
    work(app)
    assert (retried.get(0), new.get(0)) == ("ran", "ran")
    with pytest.raises(JobSkipped):
        repeated.get(0)


@pytest.mark.parametrize("option", ["unique", "dedup"])
def test_adjacent_fields_do_not_run_together(app, option):
    ran = []
    task = app.task(name="t", **{option: "{a}{b}"})(lambda a, b: ran.append((a, b)))
    task.submit_many([(1, 23), (12, 3), (1, 23)])
    work(app)
    assert ran == [(1, 23), (12, 3)]


@pytest.mark.parametrize("template", TEMPLATES)
def test_different_values_give_different_keys(template):
    names = [name for name in "abc" if f"{{{name}}}" in template]
    cases = [
        dict(zip(names, each, strict=True)) for each in itertools.product(TEXTS, repeat=len(names))
    ]
    cases = [each for each in cases if template.format(**each)]
    keys = [render("unique", template, each, is_merging=True) for each in cases]
    assert len(set(keys)) == len(cases)
    assert list(map(without_lengths, keys)) == [template.format(**each) for each in cases]


def test_an_unambiguous_key_is_the_plain_text():
    assert render("unique", "{a}:{b}", {"a": "x", "b": "y:z"}, is_merging=True) == "x:y:z"


@pytest.mark.parametrize("template", TEMPLATES)
def test_sql_and_calls_by_name_give_the_same_keys(postgres_url, template):
    with App(Config(transport=postgres_url)) as app, App(Config(transport=postgres_url)) as web:
        task = app.task(name="t", unique=template, dedup=template)(lambda a, b, c: None)
        work(app)
        with psycopg.connect(postgres_url, autocommit=True) as connection:
            for args in (["1", "23", "x"], ["1:", ":2", "3"], ["é{", "", "}"], ["", "b", "c"]):
                job = task.delay(*args)
                assert web.call("t", *args).submit().id == job.id
                submit = "SELECT taskmq.submit('t', %s)"
                assert connection.execute(submit, [Jsonb(args)]).fetchone() == (job.id,)
                job.revoke()
                (own,) = connection.execute(submit, [Jsonb(args)]).fetchone()
                assert (
                    load(app.result(own).record.envelope).dedup == load(job.record.envelope).dedup
                )
