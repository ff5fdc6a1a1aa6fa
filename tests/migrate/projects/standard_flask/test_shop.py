import time

import pytest
from shop import create_app


@pytest.fixture
def client():
    return create_app().test_client()


def poll(fetch):
    deadline = time.monotonic() + 20
    while not (answer := fetch())["done"]:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return answer["value"]


def test_a_task_runs_in_the_app_context(client):
    job = client.post("/greet", json={"name": "you"}).json["id"]
    assert poll(lambda: client.get(f"/jobs/{job}").json) == "hello you"


def test_a_delayed_task(client):
    job = client.post("/count", json=["a", "b"]).json["id"]
    assert poll(lambda: client.get(f"/jobs/{job}").json) == 2
