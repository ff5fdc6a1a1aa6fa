"""Calls while every connection of a PgBouncer is in another transaction."""

from contextlib import closing

import psycopg
import pytest
from tests.services import PgBouncer, Postgres

from taskmq import App, Config, JobState
from taskmq.base.clock import SystemClock
from taskmq.errors import TransportBusy
from taskmq.transports.postgres import from_url


@pytest.fixture(scope="module")
def server(require_server):
    require_server(Postgres.program)
    with Postgres() as server:
        yield server


def shop(**settings):
    app = App(Config(**settings))
    return app, app.task(name="mail", unique="{order}")(lambda order: None)


@pytest.mark.parametrize("role", ["store", "outbox"])
def test_a_new_process_submits_on_the_last_connection(start_service, server, tmp_path, role):
    url = start_service(PgBouncer, server, {"default_pool_size": 1}).url
    settings = {"transport": url}
    if role == "outbox":
        settings = {"transport": f"sqlite:///{tmp_path}/jobs.db", "outbox": url}
    app, mail = shop(**settings)
    with app, psycopg.connect(server.url) as direct:
        mail.submit(0, connection=direct)  # creates the tables

    app, mail = shop(**settings)
    with app:
        with psycopg.connect(url, prepare_threshold=None) as last:
            last.execute("SELECT 1")
            sent = mail.submit(1, connection=last)
        assert sent.state is JobState.QUEUED


@pytest.mark.parametrize(
    ("options", "query"),
    [
        ({}, "timeout=1"),
        ({}, "timeout=1&pooler=transaction"),
        ({"query_wait_timeout": 1}, "timeout=60"),
    ],
)
def test_a_full_pooler_is_busy_rather_than_down(start_service, server, options, query):
    url = start_service(PgBouncer, server, {"default_pool_size": 1, **options}).url
    with (
        psycopg.connect(url) as last,
        closing(from_url(f"{url}?{query}", clock=SystemClock())) as store,
    ):
        last.execute("SELECT 1")
        with pytest.raises(TransportBusy, match="the pooler may have no free connection"):
            store.stats()
