"""The dashboard of a Celery app: on a store, on Redis, and on a broker without a store."""

from contextlib import ExitStack, closing

import pytest
from starlette.testclient import TestClient

from celery import Celery, chord
from celery.schedules import crontab
from taskmq import App, Config
from taskmq.records import Failure
from taskmq.transport import DeadLetter, Reservation
from taskmq.web import create_app

LISTS = ("", "queues", "workers", "schedules", "jobs", "dead-letters", "workflows")


@pytest.fixture
def start():
    def started(broker, **settings):
        app = stack.enter_context(Celery("shop", broker=broker, set_as_current=False, **settings))
        app.conf.beat_schedule = {
            "daily": {"task": "add", "schedule": crontab(0, 6), "args": (1, 2)}
        }
        add = app.task(name="add", shared=False)(lambda x, y: x + y)
        client = TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1))
        return add, stack.enter_context(client)

    with ExitStack() as stack:
        yield started


def test_a_canvas_and_a_beat_entry_are_shown(start, tmp_path):
    add, client = start(f"sqlite:///{tmp_path}/jobs.db", backend="rpc://")
    chord([add.s(n, n) for n in range(6)], add.s([])).delay()
    (canvas,) = client.get("/api/workflows").json()["workflows"]
    graph = client.get(f"/api/workflows/{canvas['id']}").json()["graph"]
    assert (graph["boxes"][0]["size"], graph["boxes"][-1]["state"]) == (6, "WAITING")
    assert client.get("/api/schedules").json()["schedules"][0]["next_runs"]
    assert "beat_schedule" in client.post("/api/schedules/pause", json={"name": "daily"}).text
    job = client.post("/api/schedules/run", json={"name": "daily"}).json()["job"]
    assert client.get(f"/api/jobs/{job}").json()["job"]["args"]["text"] == "[\n  1,\n  2\n]"
    assert {client.get(f"/{path}").status_code for path in LISTS} == {200}


def test_a_crontab_is_next_due_on_the_minute_in_the_zone_of_its_app(start, tmp_path):
    add, client = start(f"sqlite:///{tmp_path}/jobs.db")
    add.app.conf.timezone = "Asia/Kolkata"
    (due,) = client.get("/api/schedules").json()["schedules"][0]["next_runs"]
    assert due % 86_400 == 30 * 60  # 06:00 there


def test_editing_a_celery_task_needs_its_app(start, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    add, client = start(url, backend="rpc://")
    edit = {"id": add.delay(1, "x").id, "args": [1, 2]}
    with closing(App(Config(transport=url))) as bare:
        wanted = Reservation(queues={"celery": 1}, worker="w", lease=60, limit=1)
        (delivery,) = bare.transport.reserve(wanted)
        bare.transport.settle([DeadLetter(delivery, "error", Failure(type="TypeError"))])
        with TestClient(create_app(bare), "http://localhost", client=("127.0.0.1", 1)) as other:
            assert "--app" in other.post("/api/dead-letters/edit", json=edit).json()["error"]
    assert client.post("/api/dead-letters/edit", json=edit).json()["count"] == 1


def test_messages_in_redis_are_listed_as_queued(start, redis_url):
    add, client = start(redis_url)
    job = add.delay(1, 2).id
    assert [each["id"] for each in client.get("/api/jobs?state=queued").json()["jobs"]] == [job]
    assert client.get("/api/overview").json()["totals"]["ready"] == 1
    assert {client.get(f"/{path}").status_code for path in (*LISTS, f"jobs/{job}")} == {200}


def test_a_broker_without_a_store_explains_its_missing_pages(start, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folders = dict.fromkeys(("data_folder_in", "data_folder_out", "control_folder"), str(tmp_path))
    add, client = start("filesystem://", broker_transport_options=folders)
    add.delay(1, 2)
    assert client.get("/api/overview").json()["totals"]["ready"] == 1
    assert {client.get(f"/{path}").status_code for path in LISTS} == {200}
    assert "This broker has no job store" in client.get("/jobs").text
