"""An action takes exactly the jobs that its question has counted."""

import io
import re
import sys

import pytest
from tests.engine.web.test_actions import act

from taskmq import JobState
from taskmq.cli.main import main
from taskmq.testing import worker_for
from taskmq.web import job_search

pytestmark = pytest.mark.rotate("url")


@pytest.fixture
def app(url, make_app):
    made = make_app(url)
    for name in ("shop.sync_order", "shop.sync_order_refund"):
        made.task(name=name)(lambda number: 1 / 0)
    made.task(name="shop.mail", queue="email")(lambda: None)
    return made


def fail(app, name="shop.sync_order", count=1):
    jobs = [app.tasks[name].delay(number) for number in range(count)]
    with worker_for(app) as worker:
        worker.run_until_idle()
    return jobs


def letters(app):
    return [letter.id for letter in app.dead_letters.list()]


def form_of(client, path, action):
    page = client.get(path).text
    form = re.search(rf'action="/actions/{action}".*?</form>', page, re.DOTALL)[0]
    return dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', form))


@pytest.mark.parametrize("action", ["dead-letters/replay", "matches/replay"])
def test_later_failures_and_a_second_confirmation_are_left_alone(app, dashboard, action):
    client, task = dashboard(app), {"task": "shop.sync_order"}
    seen = fail(app, count=2)
    question = act(client, action, preview=True, **task)
    assert question["message"].splitlines() == [
        "Replay 2 dead letters?",
        "Filter: task = shop.sync_order.",
        "Tasks: shop.sync_order (2).",
    ]
    (later,) = fail(app)
    assert len(letters(app)) == 3
    assert act(client, action, **task, **question["confirm"])["count"] == 2
    assert letters(app) == [later.id]
    fail(app, count=0)
    assert all(job.failed() for job in seen)
    again = act(client, action, **task, **question["confirm"])
    assert (again["count"], len(letters(app))) == (0, 3)


def test_an_action_needs_a_whole_task_name(app, dashboard):
    client, _, (refund,) = dashboard(app), fail(app), fail(app, "shop.sync_order_refund")
    error = act(client, "matches/delete", 400, task="sync_order")["error"]
    assert "shop.sync_order, shop.sync_order_refund" in error
    fields = form_of(client, "/jobs?state=FAILED&task=sync_order", "matches/delete")
    assert fields["task"] == "shop.sync_order"
    assert act(client, "matches/delete", task=fields["task"])["count"] == 1
    assert letters(app) == [refund.id]


def test_empty_names_the_dependents_and_spares_later_jobs(app, dashboard):
    client, sync, mail = dashboard(app), app.tasks["shop.sync_order"], app.tasks["shop.mail"]
    first = sync.delay(1)
    direct = mail.options(after=[first.id]).delay()
    indirect = mail.options(after=[direct.id]).delay()
    question = act(client, "queues/purge", queue="default", preview=True)
    assert "also skips 2 dependent jobs, by queue: email (2)" in question["message"]
    later = sync.delay(2)
    answer = act(client, "queues/purge", queue="default", **question["confirm"])
    assert (answer["count"], "skips 2 dependent jobs" in answer["message"]) == (1, True)
    states = [job.state for job in (first, direct, indirect, later)]
    assert states == [JobState.REVOKED, JobState.SKIPPED, JobState.SKIPPED, JobState.QUEUED]


def test_a_queue_too_long_to_list_is_asked_about_again_if_it_grows(app, dashboard, monkeypatch):
    monkeypatch.setattr(job_search, "MAX_MATCHES", 1)
    client, mail = dashboard(app), app.tasks["shop.mail"]
    mail.delay(), mail.delay()
    question = act(client, "queues/purge", queue="email", preview=True)
    mail.delay()
    question = act(client, "queues/purge", queue="email", **question["confirm"])
    assert ("has grown to 3 jobs" in question["message"], app.queue_length("email")) == (True, 3)
    assert act(client, "queues/purge", queue="email", **question["confirm"])["count"] == 3


def test_without_scripts_the_question_is_a_page_and_its_form_counts_once(app, dashboard):
    client, action = dashboard(app), "matches/run-again"
    app.tasks["shop.mail"].delay().revoke()
    fields = form_of(client, "/jobs?state=REVOKED", action)
    page = client.post(f"/actions/{action}", data=fields).text
    assert ("Submit a copy of 1 job" in page, app.queue_length("email")) == (True, 0)
    fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page))
    pages = [client.post(f"/actions/{action}", data=fields).text for _ in range(2)]
    assert ["<h1>Done" in page for page in pages] == [True, False]
    assert app.queue_length("email") == 1


def test_a_stale_page_does_not_replay_a_new_failure(app, dashboard):
    client, (job,) = dashboard(app), fail(app)
    fields = form_of(client, f"/jobs/{job.id}", "dead-letters/edit")
    app.dead_letters.replay(job.id)
    fail(app, count=0)
    assert "out of date" in client.post("/actions/dead-letters/edit", data=fields).text
    fields = form_of(client, f"/jobs/{job.id}", "dead-letters/edit")
    refusal = client.post("/actions/dead-letters/edit", data={**fields, "queue": "unheard"})
    assert (refusal.status_code, job.state) == (400, JobState.FAILED)


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_commands_take_the_jobs_that_they_have_counted(app, url, monkeypatch, capsys):
    mail = app.tasks["shop.mail"]

    class Terminal(io.StringIO):
        def isatty(self):
            return True

        def readline(self):
            later.append(meanwhile())
            return "y"

    monkeypatch.setattr(sys, "stdin", Terminal())
    fail(app, count=2)
    later, meanwhile = [], lambda: fail(app)[0].id
    assert main(["dlq", "purge", "--all", "--transport", url]) == 0
    assert ("Delete 2 dead letters?" in capsys.readouterr().err, letters(app)) == (True, later)

    app.tasks["shop.sync_order"].options(after=[mail.delay().id]).delay(1)
    meanwhile = mail.delay
    assert main(["revoke", "--queue", "email", "--transport", url]) == 0
    assert "skips 1 dependent job, by queue: default (1)" in capsys.readouterr().err
    assert later[-1].state is JobState.QUEUED

    assert main(["purge", "--queue", "email", "--transport", url]) == 0
    assert "Delete 1 waiting job" in capsys.readouterr().err
    assert [job.state for job in later[-2:]] == [JobState.REVOKED, JobState.QUEUED]


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
def test_a_command_refuses_a_mistyped_name_but_not_an_empty_selection(app, url, capsys):
    fail(app), app.tasks["shop.mail"].delay()
    for command in ("dlq replay --all", "dlq purge --yes", "revoke --yes"):
        assert main([*command.split(), "--task", "sync_order", "--transport", url]) == 2
        assert "did you mean 'shop.sync_order'" in capsys.readouterr().err
    assert main(["purge", "--yes", "--queue", "emial", "--transport", url]) == 2
    assert main(["dlq", "replay", "--all", "--task", "shop.mail", "--transport", url]) == 0


def test_two_pages_run_a_job_again_once(app, dashboard):
    job = app.tasks["shop.mail"].delay()
    job.revoke()
    for client in (dashboard(app), dashboard(app)):
        fields = form_of(client, f"/jobs/{job.id}", "jobs/run-again")
        del fields["preview"]
        page = client.post("/actions/jobs/run-again", data=fields).text
    assert ("was run again in the last" in page, app.queue_length("email")) == (True, 1)
    answer = act(client, "matches/revoke", state="REVOKED", preview=True)
    assert "no selected job is unfinished" in answer["message"]


def test_a_stale_page_does_not_overwrite_the_edit_of_a_parked_job(app, dashboard):
    client, job = dashboard(app), app.call("not.deployed", amount=1).submit()
    fail(app, count=0)
    fields = form_of(client, f"/jobs/{job.id}", "dead-letters/edit")
    app.dead_letters.replay(job.id, kwargs={"amount": 3})
    fail(app, count=0)
    page = client.post("/actions/dead-letters/edit", data={**fields, "kwargs": '{"amount": 9}'})
    assert ("out of date" in page.text, b'"amount":3' in job.record.envelope) == (True, True)


@pytest.mark.parametrize("url", ["sqlite", "redis", "postgres"], indirect=True)
def test_a_deletion_names_the_held_jobs_that_it_releases(app, dashboard):
    options = {"concurrency_key": "{account}", "ordered": True, "hold_on_dead_letter": True}
    book = app.task(name="book", **options)(lambda account: 1 / 0)
    book.delay(1), book.delay(1)
    fail(app, count=0)
    question = act(dashboard(app), "dead-letters/delete", task="book", preview=True)
    assert "1 held job of their ordered keys will then run" in question["message"]
