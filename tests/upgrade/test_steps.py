"""Steps on the stores that released commits have made."""

import pytest
from tests.upgrade.releases import FIRST, RELEASES, SECOND, python

from taskmq import App, Config, RemoteError, current_task
from taskmq.errors import SchemaMismatch
from taskmq.model.documents import job_kind
from taskmq.testing import worker_for
from taskmq.transports.postgres.options import parse
from taskmq.transports.postgres.schema import migrate_schema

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
@pytest.mark.parametrize("store", ["sqlite", "redis"])
def test_a_released_job_takes_steps(source_of, url_of, release, store):
    url = url_of(store)
    job_id = python("-c", SUBMIT, url, source=source_of(release)).strip()
    with App(Config(transport=url)) as app:
        app.task(name="waits")(waits)
        with worker_for(app) as worker:
            check_finishes(app, worker, app.result(job_id))


@pytest.mark.parametrize("release", [FIRST, SECOND])
def test_a_released_postgres_schema_asks_for_the_migration(source_of, postgres_url, release):
    job_id = python("-c", SUBMIT, postgres_url, source=source_of(release)).strip()
    with App(Config(transport=postgres_url)) as app:
        app.task(name="waits")(waits)
        plain = app.task(name="plain")(lambda: 1).delay()
        with pytest.raises(SchemaMismatch, match="run: taskmq migrate-schema"):
            app.task(name="unique", unique="one")(lambda: 1).delay()
        with pytest.raises(SchemaMismatch, match="run: taskmq migrate-schema"):
            plain.signal("go")
        assert app.task(name="later")(lambda: 1).submit(eta=3600).revoke()
        with worker_for(app) as worker:
            worker.run_until_idle()
            assert plain.get(0) == 1
            with pytest.raises(RemoteError, match="run: taskmq migrate-schema"):
                app.result(job_id).get(0)
            migrate_schema(parse(postgres_url))
            app.dead_letters.replay(job_id)
            check_finishes(app, worker, app.result(job_id))
