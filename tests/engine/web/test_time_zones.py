"""Pages show times in the app's zone."""

import re
from contextlib import closing
from datetime import timedelta, timezone
from zoneinfo import ZoneInfo

import pytest
from starlette.testclient import TestClient
from tests.engine.web.shop import make_shop

from celery import Celery
from taskmq.web import create_app

TOKYO = "Asia/Tokyo"


@pytest.mark.parametrize(
    ("setting", "shown"),
    [
        (TOKYO, "JST"),
        (ZoneInfo(TOKYO), "JST"),
        (None, "UTC"),
        (timezone(timedelta(hours=1)), "UTC"),
    ],
)
def test_every_page_follows_the_zone_of_a_celery_app(setting, shown, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    shop = make_shop(url)
    pages = ["?range=1h", "tasks", "tasks/send", "jobs", f"jobs/{shop.dead[0]}", "dead-letters"]
    pages += ["queues", "workers", "schedules", "workflows", f"workflows/{shop.run.id}"]
    with closing(shop.app), Celery(broker=url, set_as_current=False) as app:
        app.conf.timezone = setting
        with TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1)) as client:
            text = "".join(client.get(f"/{page}").raise_for_status().text for page in pages)
    assert set(re.findall(r"\d\d:\d\d(?::\d\d)? ([A-Z]{3})\b", text)) == {shown}
