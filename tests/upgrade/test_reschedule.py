"""Released workers run a rescheduled job at its new time."""

import pytest
from tests.upgrade.releases import FOURTH, python

from taskmq import App, Config, JobState
from taskmq.errors import SchemaMismatch

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

WORKER = """
import sys
from taskmq import App, Config
from taskmq.worker import Worker
with App(Config(transport=sys.argv[1])) as app:
    app.task(name="echo")(lambda: 1)
    Worker(app).run_until_idle()
"""


@pytest.mark.parametrize("store", ["sqlite", "redis", "redis_without_lua", "postgres"])
def test_a_released_worker_honours_the_new_time(source_of, url_of, store):
    with App(Config(transport=url_of(store))) as app:
        sooner, later = app.call("echo").options(eta="1d").submit(), app.call("echo").submit()
        assert (sooner.reschedule(0), later.reschedule("1d")) == (True, True)
        python("-c", WORKER, url_of(store), source=source_of(FOURTH))
        assert (sooner.state, later.state) == (JobState.SUCCEEDED, JobState.QUEUED)


def test_only_rescheduling_needs_the_new_functions(source_of, postgres_url):
    python("-c", WORKER, postgres_url, source=source_of(FOURTH))
    with App(Config(transport=postgres_url)) as app:
        job = app.call("echo").submit()
        assert [each.position() for each in app.jobs(task="echo")] == [0]
        with pytest.raises(SchemaMismatch, match="rescheduling; run: taskmq migrate-schema"):
            job.reschedule(5)
        app.transport.migrate_schema()
        assert job.reschedule(5)
