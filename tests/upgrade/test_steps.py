"""Steps on the stores that released commits have made."""

import pytest
from tests.upgrade.releases import RELEASES, migrate, python

from taskmq import App, Config, current_task
from taskmq.jobs.documents import job_kind
from taskmq.testing import worker_for

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

SUBMIT = """
import sys
from taskmq import App, Config
print(App(Config(transport=sys.argv[1])).task(name="waits")(lambda: None).delay().id)
"""


def waits():
    return [current_task().step("first", abs, -1), current_task().wait_for("go")]


def check_finishes(app, worker, job):
    worker.run_until_idle()
    job.signal("go", 2)
    worker.run_until_idle()
    assert job.get(0) == [1, 2]
    assert job.forget()
    assert app.transport.documents(job_kind(job.id)) == []


@pytest.mark.pairs("release", "store")
@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_a_released_job_takes_steps(source_of, url_of, release, store):
    url = url_of(store)
    job_id = python("-c", SUBMIT, url, source=source_of(release)).strip()
    migrate(url)
    with App(Config(transport=url)) as app:
        app.task(name="waits")(waits)
        with worker_for(app) as worker:
            check_finishes(app, worker, app.result(job_id))
