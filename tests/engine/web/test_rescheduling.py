"""The Jobs page shows when jobs are due, and the dashboard and the command line move them."""

import re

import pytest
from starlette.testclient import TestClient

from celery import Celery
from taskmq.cli.main import main
from taskmq.errors import ConfigError
from taskmq.records import Failure
from taskmq.transport import Reservation, RetryLater
from taskmq.web import create_app
from taskmq.web.demo_history import sample_points
from taskmq.web.submissions import COOKIE
from taskmq.workflow import Workflow

pytestmark = pytest.mark.rotate("url")


def words(response):
    return " ".join(re.sub(r"<[^>]+>", " ", response.text).replace("&#39;", "'").split())


def remind(customer, password=""): ...


def test_the_page_counts_states_and_shows_times_and_names(url, make_app, dashboard):
    app = make_app(url)
    task = app.task(remind)
    task.delay(1)
    (delivery,) = app.transport.reserve(
        Reservation(queues={"default": 1}, worker="w", lease=60, limit=1)
    )
    app.transport.settle([RetryLater(delivery, 7200, Failure(type="ValueError"))])
    task.submit(2, queue="other")
    delayed, client = task.submit(42, "hunter2", eta="15m"), dashboard(app)
    page = words(client.get("/jobs"))
    assert "Pending Ready 1 Delayed 2 Retrying Active Running 0 Finished" in page
    assert re.search(r"\(customer=42, password='\*+'\) Delayed due in 1", page)
    assert "Retrying retry in " in page
    assert "Ready 1 Delayed 0" in words(client.get("/jobs?queue=other"))
    searched = words(client.get("/jobs?task=x&state=held"))
    assert "Ready Delayed Retrying" in searched
    assert ("Blocked Held" in searched, "Blocked" in page) == (True, False)
    row = client.get("/api/jobs").json()["jobs"][0]
    assert (row["state"], row["status"]) == ("QUEUED", "delayed")
    assert row["due_at"] == delayed.record.visible_at
    assert row["arguments"].startswith("42, '*")


def test_a_job_of_a_paused_workflow_does_not_read_ready(make_app, dashboard):
    app, flow = make_app("memory://"), Workflow("one")
    flow.add(app.task(remind), 1)
    flow.submit().pause()
    assert "(customer=1) Held" in words(dashboard(app).get("/jobs"))


def test_the_dashboard_moves_a_job(url, make_app, dashboard):
    app = make_app(url, timezone="Asia/Tokyo")
    job, client = app.call("remind").submit(), dashboard(app)

    def move(eta, job_id=job.id, client=client):
        return client.post("/api/jobs/reschedule", json={"id": job_id, "eta": eta})

    assert "Reschedule" in client.get(f"/jobs/{job.id}").text
    assert [move(eta).json()["count"] for eta in (0, "2h", "2100-01-01 00:00")] == [1, 1, 1]
    assert [move(eta).status_code for eta in ("", "soon", True, None, "nan")] == [400] * 5
    assert move(5, "nobody").status_code == 404
    assert move(5, client=dashboard(app, read_only=True)).status_code == 403
    assert job.record.visible_at == 4_102_444_800
    form = {"id": job.id, "eta": "2100-01-01 10:00", "csrf": client.cookies[COOKIE]}
    client.post("/actions/jobs/reschedule", data=form)  # in the app's zone; the API's is UTC
    assert job.record.visible_at == 4_102_444_800 + 3600
    job.revoke()
    assert move(5).json()["message"] == "Nothing was changed: the job has finished (REVOKED)."
    assert "Reschedule" not in client.get(f"/jobs/{job.id}").text


def test_the_command_moves_a_job(url, make_app, capsys):
    job = make_app(url).call("remind").options(expires="2h").submit()
    command = ["--transport", url, "reschedule", "--eta"]
    assert main([*command, "1h", job.id]) == 0
    assert f"{job.id} is due at" in capsys.readouterr().out
    assert job.position() is None
    assert main([*command, "3h", job.id]) == 1
    assert "would expire before that time; nothing was changed" in capsys.readouterr().err
    assert main([*command, "1h", "nobody"]) == 6


@pytest.mark.parametrize(("broker", "reason"), [("redis", "Celery message"), ("rabbitmq", "store")])
def test_a_message_in_a_broker_is_refused(request, broker, reason):
    with Celery(broker=request.getfixturevalue(f"{broker}_url"), set_as_current=False) as celery:
        job = celery._taskmq_engine().result(celery.send_task("remind", countdown=60).id)
        with pytest.raises(ConfigError, match=reason):
            job.reschedule(5)


def test_the_demos_charts_are_full_at_once(make_app, stack):
    app = make_app("memory://")
    site = create_app(app)
    site.state.sampler.add_history(sample_points(app._runtime.clock.now()))
    client = stack.enter_context(TestClient(site, "http://localhost", client=("127.0.0.1", 1)))
    lines = re.findall(r'<polyline points="([^"]*)"', client.get("/").text)
    assert [len(line.split()) >= 60 for line in lines] == [True] * 4


def test_a_typed_time_is_understood_as_it_is_shown_or_refused(tmp_path, make_app, dashboard):
    app = make_app(f"sqlite:///{tmp_path}/jobs.db", timezone="Europe/Berlin")
    job, client = app.task(name="remind")(lambda: None).options(eta="1h").delay(), dashboard(app)
    due_at = job.record.visible_at
    client.get("/")

    def move(eta):
        form = {"id": job.id, "eta": eta, "csrf": client.cookies["taskmq_csrf"]}
        return client.post(
            "/actions/jobs/reschedule", data=form, headers={"accept": "application/json"}
        )

    refused = {"2020-01-08 09:00": "ago", "20400108": "like a date", "2040-01-08 09:00 EST": "zone"}
    for eta, reason in refused.items():
        assert reason in move(eta).json()["error"]
    assert job.record.visible_at == due_at
    for eta, hour in (("02:30:00 CEST", 0), ("02:30:00 CET", 1), ("02:30:00 UTC", 2)):
        assert move(f"2040-10-28 {eta}").json()["count"] == 1  # the night on which clocks go back
        assert job.record.visible_at == 2234995200 + 3600 * hour + 1800
