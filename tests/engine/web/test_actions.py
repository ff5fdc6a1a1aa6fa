"""The actions on jobs and queues, and what their confirmations say."""

import logging
import threading

import pytest
from tests.engine.web.shop import make_shop
from tests.waiting import wait_for

from taskmq import JobState, current_task
from taskmq.web import job_search, sampler
from taskmq.web.actions import ACTIONS
from taskmq.worker import Worker

pytestmark = pytest.mark.rotate("url")


@pytest.fixture
def shop(url, stack):
    made = make_shop(url)
    stack.callback(made.app.close)
    return made


@pytest.fixture
def local(tmp_path, stack):
    made = make_shop(f"sqlite:///{tmp_path}/jobs.db")
    stack.callback(made.app.close)
    return made


def act(client, action, status=200, **fields):
    response = client.post(f"/api/{action}", json=fields)
    assert response.status_code == status, response.text
    return response.json()


def letters(shop):
    return len(list(shop.app.dead_letters.list()))


def test_every_action_refuses_an_unknown_field(local, dashboard):
    client = dashboard(local.app, allow_submit=True)
    for action in ACTIONS:
        assert "not 'older'" in act(client, action, 400, older="30d")["error"]
    assert "'until'" in act(client, "dead-letters/delete", 400, task="send", until="30d")["error"]
    assert client.post("/api/dead-letters/delete?queue=x", json={"all": True}).status_code == 400
    assert act(client, "dead-letters/delete", ids=local.dead, queue="other")["count"] == 0
    assert letters(local) == 3


def test_actions_are_logged_at_the_default_level_without_arguments(local, dashboard, caplog):
    with caplog.at_level(logging.WARNING):
        act(dashboard(local.app, allow_submit=True), "jobs/submit", task="send", args=["a@secret"])
    assert "'local user': jobs/submit {'task': 'send'" in caplog.text
    assert "a@secret" not in caplog.text


def test_submitting_is_off_by_default_and_checks_its_input(local, dashboard):
    closed, client = dashboard(local.app), dashboard(local.app, allow_submit=True)
    assert "--allow-submit" in act(closed, "jobs/submit", 403, task="send", args=["a@b"])["error"]
    assert "Submitting is off" in closed.get("/submit").text
    for fields, error in [
        ({"task": "sned", "args": ["a@b"]}, "did you mean 'send'"),
        ({"task": "send"}, "do not fit send"),
        ({"task": "send", "args": "a@b"}, "not valid JSON"),
        ({"task": "send", "args": {}}, "must look like"),
        ({"task": "send", "args": ["a@b"], "kwargs": {"token": "***"}}, "hidden value"),
    ]:
        assert error in act(client, "jobs/submit", 400, **fields)["error"]
    job = act(client, "jobs/submit", task="send", args=["a@b"])["job"]
    local.work()
    assert local.app.result(job).get(0) == "a@b"


def test_a_submit_takes_a_due_time_and_a_key(local, dashboard):
    client = dashboard(local.app, allow_submit=True)

    def submit(status=200, to="a@b", **fields):
        return act(client, "jobs/submit", status, task="send", args=[to], **fields)

    for eta in ("15m", 900):
        job = local.app.result(submit(eta=eta)["job"]).record
        assert job.visible_at - job.enqueued_at == pytest.approx(900, abs=5)
    first, again = (submit(eta="2100-01-01T00:00:00Z", key="k") for _ in range(2))
    assert (again["job"], first["count"], again["count"]) == (first["job"], 1, 0)
    assert local.app.result(first["job"]).record.visible_at == 4_102_444_800
    assert first["job"] in submit(409, "other@b", key="k")["error"]
    for eta in ("soon", True, [1]):
        assert "eta must be" in submit(400, eta=eta)["error"]


def test_a_job_runs_again_as_a_new_job_with_its_own_arguments(shop, dashboard):
    client = dashboard(shop.app)
    revoked = shop.send.call("c@example.org").options(priority=3, headers={"tenant": 7}).submit()
    revoked.revoke()
    answer = act(client, "jobs/run-again", ids=[revoked.id, shop.done, shop.queued, "nothing"])
    assert answer["count"] == 1
    for reason in ("were not kept", "has not finished", "no such job"):
        assert reason in answer["message"]
    again = shop.app.result(answer["job"])
    assert again.record.priority == 3
    assert b'"tenant":7' in again.record.envelope
    shop.work()
    assert (again.get(0), revoked.state) == ("c@example.org", JobState.REVOKED)


def test_a_job_that_needs_the_results_of_others_is_not_run_again(local, dashboard):
    (letter,) = local.app.dead_letters.list(task="step")
    answer = act(dashboard(local.app), "jobs/run-again", ids=[letter.id])
    assert (answer["count"], "other jobs of its workflow" in answer["message"]) == (0, True)


def test_an_action_on_all_matches_covers_every_page_and_nothing_else(shop, dashboard, monkeypatch):
    monkeypatch.setattr(job_search, "BATCH", 7)
    client = dashboard(shop.app)
    jobs = [shop.send.delay(f"{name}@x") for name in ("spam", "ham") for _ in range(20)]
    assert "no jobs selected" in act(client, "matches/revoke", 400, task="")["error"]
    assert act(client, "matches/revoke", task="send", argument="spam@")["count"] == 20
    assert [job.state.value for job in jobs] == ["REVOKED"] * 20 + ["QUEUED"] * 20
    assert act(client, "matches/delete", task="send", until="30d")["count"] == 0
    assert act(client, "matches/replay", argument="nobody")["count"] == 1
    assert act(client, "matches/delete", task="send", since="1h")["count"] == 1
    assert act(client, "matches/run-again", state="revoked")["count"] == 20
    assert "Skipped 20: it has not" in act(client, "matches/run-again", argument="ham@")["message"]


def test_an_action_says_when_more_jobs_match_than_it_takes(local, dashboard, monkeypatch):
    monkeypatch.setattr(job_search, "MAX_MATCHES", 4)
    for number in range(6):
        local.step.delay(number)
    client = dashboard(local.app)
    answers = [act(client, "matches/revoke", task="step", state="ready") for _ in range(2)]
    assert [(each["count"], "repeat it" in each["message"]) for each in answers] == [
        (4, True),
        (2, False),
    ]


def test_a_queue_is_emptied_of_its_waiting_jobs(shop, dashboard):
    shop.send.call("later@x").options(eta=3600).submit()
    other, client = shop.step.delay(), dashboard(shop.app)
    assert (
        "Deleted 2 jobs from queue email" in act(client, "queues/purge", queue="email")["message"]
    )
    assert (other.state, letters(shop)) == (JobState.QUEUED, 3)


def test_emptying_a_queue_leaves_the_jobs_that_wait_in_a_step(url, make_app, dashboard):
    app = make_app(url)
    order = app.task(name="order")(lambda: current_task().wait_for("approval") and None)
    paid = order.delay()
    Worker(app).run_until_idle()
    junk, answer = order.delay(), act(dashboard(app), "queues/purge", queue="default")
    assert (answer["count"], "1 suspended job will stay" in answer["message"]) == (1, True)
    paid.signal("approval", "yes")
    Worker(app).run_until_idle()
    assert (paid.state, junk.state) == (JobState.SUCCEEDED, JobState.REVOKED)


def test_slow_counts_are_taken_again_after_an_action(local, dashboard, monkeypatch):
    monkeypatch.setattr(sampler, "MAX_INLINE_SAMPLE_TIME", 0.0)
    monkeypatch.setattr(sampler, "MIN_INTERVAL", 600.0)
    monkeypatch.setattr(sampler, "MAX_INTERVAL", 3600.0)
    client = dashboard(local.app)
    assert client.get("/api/overview").json()["totals"]["ready"] == 1
    act(client, "queues/purge", queue="email")
    wait_for(lambda: client.get("/api/overview").json()["totals"]["ready"] == 0)


def test_a_confirmation_says_when_nothing_changed(local, dashboard):
    client = dashboard(local.app)
    assert act(client, "queues/pause", queue="email")["message"] == "Queue email is paused."
    assert "was already paused" in act(client, "queues/pause", queue="email")["message"]
    message = act(client, "jobs/revoke", ids=[local.done, local.queued])["message"]
    assert message.startswith("Revoked 1 job. 1 job had already finished")


def test_terminating_on_threads_does_not_claim_a_kill(make_app, dashboard, tmp_path):
    app = make_app(f"sqlite:///{tmp_path}/jobs.db")
    job = app.task(name="hang")(lambda: wait_for(lambda: current_task().cancelled)).delay()
    worker = threading.Thread(target=Worker(app).run_until_idle)
    worker.start()
    wait_for(lambda: job.state is JobState.RUNNING)
    message = act(dashboard(app), "jobs/terminate", ids=[job.id])["message"]
    worker.join()
    assert "1 running job cannot be killed" in message
