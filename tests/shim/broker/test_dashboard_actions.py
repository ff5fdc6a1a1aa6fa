"""What on-call does in the dashboard of a Celery app, with our worker and with real Celery's."""

from functools import partial

import pytest
from tests.waiting import wait_for

from celery import chord
from celery.exceptions import MaxRetriesExceededError

pytestmark = pytest.mark.rotate("site")


TASKS = """
@app.task(name="log_in", bind=True)
def log_in(self, user, pin):
    note(f"{user} {pin} {self.request.headers.get('tenant')} {self.request.kwargsrepr}")
    raise PermissionError
"""


@pytest.fixture(params=["redis", "rabbitmq"])
def site(request, deploy):
    return deploy(request.getfixturevalue(f"{request.param}_url"))


@pytest.mark.pairs("site", "start_worker")
def test_a_job_is_terminated_and_a_worker_resized_and_stopped(site, start_worker, watch):
    worker, web = start_worker(site), watch(site, allow_submit=True)
    web.wait_for_events()
    job = site.send("block", "stuck")
    site.notes(1)
    web.wait_for_state(job, "RUNNING")
    assert "1 running job will be killed" in web.act("jobs/terminate", ids=[job])["message"]
    web.wait_for_state(job, "REVOKED")
    assert web.act("jobs/terminate", ids=[job])["count"] == 0

    done = web.act("jobs/submit", task="block", args=["submitted"])["job"]
    assert site.notes(2) == ["stuck", "submitted"]
    site.unblock()
    web.wait_for_state(done, "SUCCEEDED")
    assert "stuck done" not in site.notes(3)

    assert "3 slots" in web.act("workers/resize", name="w@test", concurrency=3)["message"]
    web.until("workers", lambda page: page["workers"][0]["concurrency"] == 3)
    assert "no live worker" in web.act("workers/stop", 400, name="other@test")["error"]
    web.act("workers/stop", name="w@test")
    assert worker.exit_code() == 0


def test_a_queue_is_emptied(site, watch):
    web = watch(site)
    for number in range(7):
        site.send("note", number)
    site.send("note", "kept", queue="other")
    assert web.act("queues/purge", queue="celery")["count"] == 7
    site.worker("-Q", "celery,other")
    site.send("note", "last")
    assert sorted(site.notes(2)) == ["kept", "last"]


def test_empty_on_redis_spares_the_messages_that_came_after_its_question(deploy, redis_url, watch):
    site = deploy(redis_url)
    web = watch(site)

    def ask():
        for number in range(3):
            site.send("note", number)
        return web.act("queues/purge", queue="celery", preview=True)["confirm"]

    assert "Deleted 3 jobs" in web.act("queues/purge", queue="celery", **ask())["message"]
    seen = ask()
    site.send("note", "later")
    assert web.act("queues/purge", queue="celery", **seen)["count"] == 3
    site.worker()
    site.send("note", "last")
    assert sorted(site.notes(2)) == ["last", "later"]


@pytest.mark.extended_cases("real")
def test_every_success_on_redis_is_listed_once_with_its_arguments(
    deploy, redis_url, start_worker, watch
):
    site = deploy(redis_url)
    site.configure(f"result_backend={redis_url!r}, taskmq_recent_successes=20")
    site.app.task(name="note", shared=False)(lambda text: None)  # or its argument is hidden
    start_worker(site)
    web = watch(site)
    web.wait_for_events()
    sent = {site.send("note", f"customer {number}") for number in range(130)}

    def listed():
        rows, cursor = [], ""
        while cursor is not None:
            page = web.client.get("/api/jobs", params={"state": "succeeded", "cursor": cursor})
            rows, cursor = rows + page.json()["jobs"], page.json()["cursor"]
        return rows

    wait_for(lambda: {row["id"] for row in listed() if row["arguments"]} == sent, "all successes")
    assert len(listed()) == len(sent)
    (row,) = web.api("jobs?argument=customer 42'")["jobs"]
    assert "only as a worker printed" in web.act("jobs/run-again", ids=[row["id"]])["message"]
    assert web.act("jobs/revoke", ids=[row["id"]])["count"] == 0


def test_a_revoked_message_keeps_its_name_and_can_run_again(deploy, redis_url, watch):
    site = deploy(redis_url)
    site.app.task(name="note", shared=False)(lambda text: None)
    web, jobs = watch(site), [site.send("note", text) for text in ("spam", "ham")]
    assert "until a worker discards it" in web.act("jobs/revoke", ids=jobs[:1])["message"]
    assert web.act("matches/revoke", task="note")["count"] == 1
    for query in ("state=revoked", "task=note"):
        rows = web.api(f"jobs?{query}")["jobs"]
        assert [(row["id"], row["task"]) for row in rows] == [(job, "note") for job in jobs[::-1]]
    web.act("jobs/run-again", ids=jobs[1:])
    site.worker()
    assert site.notes(1) == ["ham"]
    rows = web.api("jobs?state=revoked")["jobs"]
    assert sorted(row["arguments"] for row in rows) == ["'ham'", "'spam'"]


@pytest.mark.parametrize("how", ["revoke", "empty", "command"])
def test_ending_a_delayed_member_fails_its_chord(deploy, redis_url, watch, how):
    site = deploy(redis_url)
    site.configure(f"result_backend={redis_url!r}, taskmq_wire='celery'")
    site.worker()
    web, note = watch(site), partial(site.app.signature, "note")
    web.wait_for_events()
    later = note(["later"], countdown=3600)
    member = later.freeze().id
    result = chord([note(["now"]), later], note(), app=site.app).delay()
    site.notes(1)
    wait_for(lambda: (job := site.transport.get([member])[0]) and job.state == "QUEUED")
    if how == "revoke":
        web.act("jobs/revoke", ids=[member])
    elif how == "empty":
        assert web.act("queues/purge", queue="celery")["count"] == 1
    else:
        assert site.program.taskmq("revoke", member, "-A", "proj:app").exit_code() == 0
    wait_for(result.failed, "the chord's failure")
    job = web.api(f"jobs/{member}")["job"]
    assert (job["state"], job["started_at"]) == ("REVOKED", None)


def test_emptying_a_queue_names_a_real_worker_that_holds_its_tasks(
    deploy, redis_url, real_celery, watch
):
    site = deploy(redis_url)
    site.program.ready_worker("--without-mingle", "-n", "old@test", PYTHONPATH=str(real_celery))
    web = watch(site)
    web.wait_for_events()
    held = site.send("note", "later", countdown=3600)
    (row,) = web.until("jobs", lambda page: [j for j in page["jobs"] if j["worker"]])["jobs"]
    assert row["enqueued_at"] is None  # its event does not say when it was sent
    assert "old@test already received" in web.act("queues/purge", queue="celery")["message"]
    assert web.states() == {held: "QUEUED"}


def test_the_backend_has_the_end_that_no_event_reported(rabbit, redis_url, watch):
    rabbit.configure(f"result_backend={redis_url!r}, task_send_sent_event=True")
    web = watch(rabbit)
    web.until("jobs", lambda page: page["events"]["since"])
    job = rabbit.send("note", "text")
    web.wait_for_state(job, "QUEUED")
    rabbit.app.backend.mark_as_failure(job, KeyError("gone"))
    assert web.api(f"jobs/{job}")["job"]["failure"]["type"] == "KeyError"
    assert web.states() == {job: "FAILED"}


def test_an_error_in_the_backend_shows_no_secret(deploy, redis_url, watch):
    site = deploy(redis_url)
    site.configure(f"result_backend={redis_url!r}")
    text = "Can't retry pay[retried] args:() kwargs:{'card': 'plum-77'}"
    site.app.backend.mark_as_failure("retried", MaxRetriesExceededError(text), f"Error: {text}")
    site.app.backend.mark_as_failure("quoted", ValueError("bad plum-77"), "ValueError: bad plum-77")
    web = watch(site)
    assert "retry pay[retried]" in web.text("jobs/retried")
    assert "plum-77" not in web.text("jobs/retried")
    site.app.task(name="sign_in", shared=False)(lambda user, password: None)
    assert "ValueError" in web.text("jobs/quoted")
    assert "plum-77" not in web.text("jobs/quoted") + web.text("jobs?id=quoted")


def test_the_result_backend_is_asked_for_an_unknown_id(site, redis_url, watch):
    site.configure(f"result_backend={redis_url!r}")
    site.app.backend.mark_as_done("done", {"rows": 3})
    site.app.backend.mark_as_failure("broken", KeyError("gone"), "Traceback: here")
    web = watch(site)
    job = web.api("jobs/done")["job"]
    assert (job["state"], job["from_backend"]) == ("SUCCEEDED", True)
    assert '"rows": 3' in job["result"]["text"]
    assert "Traceback: here" in web.text("jobs/broken")
    assert [each["state"] for each in web.api("jobs?id=broken")["jobs"]] == ["FAILED"]
    assert web.client.get("/api/jobs/other").status_code == 404
    command = site.program.taskmq("inspect", "done", "-A", "proj:app")
    command.wait_for("only the result backend knows it")


def test_an_unavailable_result_backend_is_named(deploy, redis_url, watch, tmp_path):
    site = deploy(redis_url)
    site.configure(f"result_backend='db+sqlite:///{tmp_path}/missing/results.db'")
    response = watch(site).client.get("/api/jobs/any")
    assert "the result backend cannot be read" in response.json()["error"]


def test_a_job_runs_again_with_its_headers_and_hidden_arguments(deploy, redis_url, watch):
    site = deploy(redis_url)
    site.configure(code=TASKS)
    site.worker()
    options = {"headers": {"tenant": "acme"}, "kwargsrepr": "{'pin': '****'}"}
    job = site.send("log_in", "ada", kwargs={"pin": "90210"}, **options)
    web = watch(site)
    web.wait_for_state(job, "FAILED")
    again = web.act("jobs/run-again", ids=[job])["job"]
    assert site.notes(2) == ["ada 90210 acme {'pin': '****'}"] * 2
    assert "90210" not in web.text(f"jobs/{again}")


def test_a_worker_without_remote_control_is_not_reported_as_stopped(deploy, redis_url, watch):
    site = deploy(redis_url)
    site.configure("worker_enable_remote_control=False")
    site.worker()
    web = watch(site)
    (worker,) = web.api("workers")["workers"]
    assert "did not answer" in web.act("workers/stop", 400, name=worker["id"])["error"]
