"""The dashboard of a Celery app without a job store, with live workers: ours and real Celery's."""

import pickle
from pathlib import Path

import pytest
from kombu import Producer
from tests.waiting import wait_for

PAGES = ("", "jobs", "tasks", "queues", "workers", "schedules", "workflows", "dead-letters")
TASKS = """
@app.task(name="log_in")
def log_in(user, token):
    raise PermissionError(f"<b>{user}</b> cannot use {token}")
"""


def hide_token(task, field, value):
    return {**value, "token": "***"} if field == "kwargs" and "token" in value else value


def test_workers_jobs_failures_and_history_are_shown(rabbit, start_worker, watch):
    rabbit.configure(code=TASKS)
    worker = start_worker(rabbit, "-Q", "celery,extra")
    rabbit.app.task(name="log_in", shared=False)(lambda user, token: None)
    web = watch(rabbit, redact=hide_token)
    web.wait_for_events()
    running, retried = rabbit.send("block", "b"), rabbit.send("retry", 0)
    wait_for(lambda: web.states().get(retried) == "SUCCEEDED", "the retries")
    failed = [rabbit.send("log_in", "ann", kwargs={"token": "s3cret-1"}) for _ in range(6)]
    web.until("overview", lambda page: page["totals"]["failed"] == 6)

    expected = {**dict.fromkeys(failed, "FAILED"), retried: "SUCCEEDED", running: "RUNNING"}
    assert web.states() == expected
    assert list(web.states())[-2:] == [retried, running]
    (row,) = web.until("workers", lambda page: page["workers"][0]["concurrency"])["workers"]
    assert (row["id"], row["pool"], row["concurrency"]) == ("w@test", "prefork", 2)
    assert [job["id"] for job in row["jobs"]] == [running]
    assert {q["queue"]: q["workers"] for q in web.api("queues")["queues"]} == {
        "celery": 1,
        "extra": 1,
    }
    page = web.text(f"jobs/{failed[0]}")
    assert "&lt;b&gt;ann&lt;/b&gt; cannot use ***" in page
    assert "in log_in" in page
    assert all("s3cret" not in web.text(path) for path in (*PAGES, f"jobs/{failed[0]}"))
    assert len(web.api("dead-letters")["failed"]) == 6
    tasks = web.until("tasks", lambda page: page["total"]["attempts"] == 9)["tasks"]
    counts = {each["task"]: (each["succeeded"], each["failed"], each["retried"]) for each in tasks}
    assert counts == {"log_in": (0, 6, 0), "retry": (1, 0, 2)}

    later = rabbit.send("note", "later", countdown=3600)
    wait_for(lambda: later in web.states(), "the delayed task")
    assert "it is delayed for another" in web.text(f"jobs/{later}")
    assert web.client.post("/api/jobs/revoke", json={"ids": [later]}).status_code == 200
    inspect = rabbit.app.control.inspect(["w@test"])
    wait_for(lambda: later in (inspect.revoked() or {}).get("w@test", ()), "the revocation")
    rabbit.unblock()
    worker.stop()
    web.until("workers", lambda page: not page["workers"])


@pytest.mark.extended
def test_a_queue_behind_a_rate_limit_is_limited(rabbit, start_worker, watch):
    rabbit.configure(code='@app.task(name="mail", rate_limit="1/h")\ndef mail(): pass')
    start_worker(rabbit)
    web = watch(rabbit)
    web.wait_for_events()
    web.until("queues", lambda page: page["queues"][0]["state"] == "active")
    for _ in range(3):
        rabbit.app.send_task("mail", ignore_result=True)
    web.until("queues", lambda page: page["queues"][0]["state"] == "limited")


@pytest.mark.extended_cases("real")
def test_a_read_only_dashboard_leaves_events_off_and_says_so(rabbit, start_worker, watch):
    start_worker(rabbit)
    running = rabbit.send("block", "b")
    rabbit.notes(1)
    web = watch(rabbit, read_only=True)
    page = web.until("workers", lambda page: page["workers"] and page["workers"][0]["jobs"])
    assert [job["id"] for job in page["workers"][0]["jobs"]] == [running]
    assert web.api("overview")["totals"]["failed"] is None
    assert "celery control enable_events" in web.text("")
    assert rabbit.app.control.enable_events(reply=True, limit=1, timeout=30) == [
        {"w@test": {"ok": "task events enabled"}}
    ]


def test_a_message_waits_for_a_busy_real_celery_worker(redis_url, deploy, real_celery, watch):
    site = deploy(redis_url)
    options = "--without-mingle", "--without-gossip", "-c", "1", "--prefetch-multiplier", "1"
    site.program.ready_worker(*options, "-n", "real@test", PYTHONPATH=str(real_celery))
    last = [site.send("block", "b") for _ in range(4)][-1]
    site.notes(1)
    watch(site).until(f"jobs/{last}", lambda page: page["findings"][0]["code"] == "workers_busy")
    command = site.program.run_python("-m", "taskmq", "inspect", last, "--app", "proj:app")
    assert "all 1 slots that serve its queue are busy" in command.stdout


def test_a_real_celery_worker_appears_beside_ours_on_redis(redis_url, deploy, real_celery, watch):
    site = deploy(redis_url)
    quiet = "--without-mingle", "--without-gossip", "-c", "1"
    site.program.ready_worker(*quiet, "-n", "real@test", PYTHONPATH=str(real_celery))
    running = site.send("block", "b")
    site.notes(1)
    site.program.ready_worker(*quiet, "-n", "ours@test")
    web = watch(site)
    page = web.until("workers", lambda page: any(each["jobs"] for each in page["workers"]))
    jobs = {each["id"]: [job["id"] for job in each["jobs"]] for each in page["workers"]}
    assert (jobs, len(page["workers"])) == ({"ours@test": [], "real@test": [running]}, 2)
    assert "it has been running on real@test" in web.text(f"jobs/{running}")
    web.until("overview", lambda page: page["totals"]["running"] == 1)


@pytest.mark.parametrize("broker", ["no_lua", "files"])
def test_failures_are_shown_on_other_brokers_that_broadcast(request, broker, watch):
    site = request.getfixturevalue(broker)
    site.configure(code=TASKS)
    site.worker()
    web = watch(site)
    web.wait_for_events()
    failed = site.send("log_in", "ann", "token")
    wait_for(lambda: web.states() == {failed: "FAILED"}, "the failure")
    assert web.api("overview")["events"]["gap"] is None


def test_beside_a_store_a_worker_and_its_job_are_listed_once(rabbit, watch, tmp_path):
    rabbit.configure(state=f"sqlite:///{tmp_path}/state.db")
    rabbit.worker()
    web = watch(rabbit)
    web.wait_for_events()
    assert len(web.api("workers")["workers"]) == 1
    job = rabbit.send("note", "hello")
    rows = web.until("jobs?state=succeeded&argument=hello", lambda page: page["jobs"])["jobs"]
    assert [(each["id"], each["arguments"]) for each in rows] == [(job, "'hello'")]


class Touch:
    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return Path.touch, (self.path,)


def test_malformed_and_pickled_events_are_skipped(rabbit, watch, tmp_path):
    rabbit.configure("accept_content=['pickle', 'json'], event_serializer='pickle'")
    web = watch(rabbit)
    web.until("jobs", lambda page: page["events"]["since"])
    odd = {"type": "task-failed", "uuid": "odd", "timestamp": 1e300, "exception": 7, "name": []}
    with rabbit.app.connection() as connection:
        producer = Producer(connection, rabbit.app.events.Receiver(connection).exchange)
        raw = {"routing_key": "task.failed", "content_encoding": "binary"}
        body = pickle.dumps(Touch(tmp_path / "unpickled"))
        producer.publish(body, content_type="application/x-python-serialize", **raw)
        producer.publish(b"{\xff", content_type="application/json", **raw)
        for event in (7, [None, []], {"type": {}}, {"type": "worker-online"}, odd):
            producer.publish(event, routing_key="task.failed", serializer="json")
    wait_for(lambda: web.states() == {"odd": "FAILED"}, "the last event")
    assert not (tmp_path / "unpickled").exists()
    assert all("Some events were skipped" in web.text(path) for path in (*PAGES, "jobs/odd"))
    assert web.api("jobs")["events"]["gap"] is None


def test_pages_survive_an_outage_and_events_resume(rabbitmq_url, proxy, deploy, watch):
    site = deploy(rabbitmq_url)
    site.worker("-E")
    watched = deploy(proxy.through(rabbitmq_url))
    web = watch(watched)
    web.wait_for_events()
    before = site.send("note", "before")
    wait_for(lambda: web.states().get(before) == "SUCCEEDED", "the first task")
    proxy.refuse()
    proxy.reset()
    web.until("workers", lambda page: page["events"]["error"] and page["broker_error"])
    assert all("The broker is unreachable" in web.text(path) for path in (*PAGES, f"jobs/{before}"))
    assert web.api("overview")["totals"]["workers"] is None
    proxy.heal()
    web.wait_for_events()
    after = site.send("note", "after")
    wait_for(lambda: web.states().get(after) == "SUCCEEDED", "the second task")
    assert "during the outage from" in web.text("jobs")


def test_pages_open_when_the_broker_was_never_reached(rabbitmq_url, proxy, deploy, watch):
    proxy.refuse()
    web = watch(deploy(proxy.through(rabbitmq_url)))
    assert set(web.api("overview")["totals"].values()) == {None}
    assert all("The broker is unreachable" in web.text(path) for path in PAGES)


def test_a_broker_without_broadcast_shows_no_zeros(sqs, watch):
    sqs.send("note", "x")
    web = watch(sqs)
    totals = web.api("overview")["totals"]
    assert {name for name, value in totals.items() if value is not None} == {"ready", "dead"}
    assert all("neither events nor remote control" in web.text(path) for path in PAGES)


@pytest.mark.extended_cases("task_routes=(*")
@pytest.mark.parametrize(
    "settings",
    [
        "task_routes={'no*': 'feeds'}",
        "task_routes={'note': {'queue': Queue('feeds')}}",
        "task_routes=[('no*', {'queue': 'feeds'})]",
        "task_routes=([('no*', {'queue': 'feeds'})],)",
        "task_routes=({'other': 'x'}, {'note': {'queue': 'feeds'}})",
        "task_routes=(lambda name, *_, **__: {'queue': 'feeds'},)",
        "task_routes=(lambda name, args, *_, **__: args[0], {'note': 'feeds'})",
        "task_queues=[Queue('celery'), Queue('feeds')]",
        "task_annotations={'note': {'queue': 'feeds'}}",
    ],
)
def test_a_queue_is_listed_however_the_settings_name_it(files, watch, settings):
    files.configure(settings)
    files.app.task(name="note", shared=False, lazy=False)(lambda: None)
    assert "feeds" in [row["queue"] for row in watch(files).api("queues")["queues"]]
