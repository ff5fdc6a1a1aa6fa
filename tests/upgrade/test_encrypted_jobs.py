"""A released worker parks an encrypted job, and its own jobs run once encryption is on."""

import pytest
from tests.engine.encryption.keys import NEW, work
from tests.upgrade.releases import FOURTH, python

from taskmq import App, Config

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

RELEASED = """
import os
from taskmq import App, Config
from taskmq.worker import Worker

app = App(Config(transport=os.environ["STORE"]))
echo = app.task(name="echo")(lambda value: value)
"""


@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_released_and_encrypting_processes_share_a_store(source_of, url_of, store):
    url = url_of(store)

    def released(code):
        return python("-c", RELEASED + code, source=source_of(FOURTH), STORE=url).strip()

    old_id = released("print(echo.call(1).options(key='a').submit().id)")
    with App(Config(transport=url, encryption_keys=[NEW])) as app:
        echo = app.task(name="echo")(lambda value: value)
        assert echo.call(1).options(key="a").submit().id == old_id
        work(app)
        job = echo.delay(2)
        released("Worker(app).run_until_idle()")
        assert job.record.parked_reason == "undecodable_arguments"
        work(app)
        assert (app.result(old_id).get(0), job.get(0)) == (1, 2)
