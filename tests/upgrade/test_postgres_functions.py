"""A PostgreSQL schema of any release can be migrated, and the last release keeps working on it."""

from contextlib import closing

import psycopg
import pytest
from tests.upgrade.releases import LAST, PROGRAMS, RELEASES, python

from taskmq import App, Config
from taskmq.errors import SchemaMismatch
from taskmq.plugins import open_transport
from taskmq.transport.revival import unmet
from taskmq.transports.postgres.options import parse
from taskmq.transports.postgres.schema import VERSION, migrate_schema

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

VERSIONS = dict(zip(RELEASES, (1, 1, 1, 5, 6, 7), strict=True))


def migrate_with(source, url):
    python("-m", "taskmq", "migrate-schema", "--transport", url, source=source)


@pytest.mark.parametrize("release", RELEASES[:-1])
def test_an_older_schema_is_refused_until_it_is_migrated(source_of, postgres_url, release):
    migrate_with(source_of(release), postgres_url)
    with App(Config(transport=postgres_url)) as app, psycopg.connect(postgres_url) as own:
        for connection in (None, own):
            with pytest.raises(SchemaMismatch, match="run: taskmq migrate-schema"):
                app.call("send").submit(connection=connection)
        own.rollback()
        assert migrate_schema(parse(postgres_url))[:2] == (VERSIONS[release], VERSION)
        app.call("send").submit()
        assert app.queue_length("default") == 1


@pytest.mark.parametrize("program", ["store.py", "steps.py", "sql_submits.py"])
def test_the_last_release_works_on_todays_schema(source_of, postgres_url, program):
    migrate_schema(parse(postgres_url))
    migrate_with(source_of(LAST), postgres_url)  # an old pod starts during the rollout
    assert migrate_schema(parse(postgres_url), check_only=True) == (VERSION, VERSION, [])
    for phase in ("write", "drain"):
        python(PROGRAMS / program, phase, postgres_url, source=source_of(LAST))


def test_the_last_releases_schema_cannot_tell_what_is_unmet(source_of, postgres_url):
    migrate_with(source_of(LAST), postgres_url)
    with closing(open_transport(postgres_url)) as store:
        assert (unmet(store, ["job"]), store.replay(["job"], {})) == (None, [False])
        migrate_schema(parse(postgres_url))
        assert unmet(store, ["job"]) == [[]]
