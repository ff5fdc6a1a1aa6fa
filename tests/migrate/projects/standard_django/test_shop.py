import datetime
import time
import uuid

import django
import pytest
from django.test import Client, override_settings
from mail.tasks import send
from orders.tasks import confirm, weekday
from shop.celery import ping

django.setup()


def poll(fetch):
    deadline = time.monotonic() + 20
    while not (answer := fetch())["done"]:
        assert time.monotonic() < deadline
        time.sleep(0.05)
    return answer["value"]


def test_a_view_starts_a_job_and_polls_it():
    client = Client()
    job = client.get("/orders?price=1.5&price=2").json()["id"]
    assert poll(lambda: client.get(f"/orders/{job}").json()) == "3.5"


def test_a_task_starts_a_routed_task():
    job = confirm.delay("ann@example.com").get(timeout=20)
    assert str(uuid.UUID(job)) == job
    assert poll(lambda: Client().get(f"/orders/{job}").json()) == "sent to ann@example.com"


def test_arguments_keep_their_types():
    assert weekday.delay(datetime.date(2030, 1, 7)).get(timeout=20) == 1


def test_a_task_of_the_app():
    assert ping.delay().get(timeout=20) == "pong"


@override_settings(CELERY_TASK_ALWAYS_EAGER=True, CELERY_TASK_EAGER_PROPAGATES=True)
def test_an_eager_task_raises():
    with pytest.raises(ValueError, match="nobody"):
        send.delay("nobody")
