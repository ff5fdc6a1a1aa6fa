import time

from fastapi.testclient import TestClient
from main import api

client = TestClient(api)


def poll(fetch):
    deadline = time.monotonic() + 20
    while not (answer := fetch())["done"]:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return answer["value"]


def test_a_job_is_started_and_polled():
    job = client.post("/square/7").json()["id"]
    assert poll(lambda: client.get(f"/jobs/{job}").json()) == 49


def test_a_job_is_sent_by_name():
    job = client.post("/count", json=["a", "b"]).json()["id"]
    assert poll(lambda: client.get(f"/jobs/{job}").json()) == 2
