"""Statements through psycopg: value types, prepared statements, timeouts and lost connections."""

from __future__ import annotations

import subprocess
import sys
from contextlib import closing

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq.errors import TransportError, TransportUnavailable
from taskmq.transports.postgres.database import Database
from taskmq.transports.postgres.options import parse

PREPARED = "SELECT count(*) FROM pg_prepared_statements WHERE statement = 'SELECT $1::int'"
SLEEPING = """
SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'
"""
GREEN_PROGRAM = """
import sys, psycopg
{patch}
import threading, time
from taskmq.transports.postgres.database import Database
from taskmq.transports.postgres.options import parse

database = Database(parse(sys.argv[1] + "?timeout=20"))
with psycopg.connect(sys.argv[1], autocommit=True) as holder:
    holder.execute("SELECT pg_advisory_lock(7)")
    query = "SELECT 'unblocked' FROM pg_advisory_xact_lock(7)"
    blocked = threading.Thread(target=lambda: print(database.call(query)[0][0]))
    blocked.start()
    while not database.call("SELECT 1 FROM pg_locks WHERE objid = 7 AND NOT granted"):
        time.sleep(0.01)
blocked.join()
"""


@pytest.fixture
def database(postgres_url):
    with closing(Database(parse(postgres_url))) as database:
        yield database


def test_values_keep_their_types_before_and_after_preparation(database):
    query = (
        "SELECT %s::text, %s::bytea, %s::int, %s::bigint, %s::float8, %s::bool, %s::text[], %s::int"
    )
    given = ('é "quoted" $1 %s \\', b"\0\xff", -7, 1 << 40, 0.1, False, '{"a","b"}', None)
    wanted = (*given[:6], ["a", "b"], None)
    assert [database.call(query, given) for _ in range(4)] == [[wanted]] * 4
    larger_than_a_socket_buffer = bytes(range(256)) * (64 << 10)
    rows = database.call("SELECT %s::bytea", (larger_than_a_socket_buffer,), call_timeout=PATIENCE)
    assert rows == [(larger_than_a_socket_buffer,)]


@pytest.mark.parametrize(("option", "prepared"), [("", 1), ("?pooler=transaction", 0)])
def test_repeated_statements_are_prepared_unless_behind_a_pooler(postgres_url, option, prepared):
    with closing(Database(parse(postgres_url + option))) as database:
        for number in range(4):
            assert database.call("SELECT %s::int", (number,)) == [(number,)]
        assert database.call(PREPARED) == [(prepared,)]


def test_a_refused_statement_does_not_affect_the_next(database):
    session = database.call("SELECT pg_backend_pid()")
    for _ in range(4):
        with pytest.raises(TransportError, match="division by zero"):
            database.call("SELECT 1 / %s::int", (0,))
        assert database.call("SELECT 1 / %s::int", (1,)) == [(1,)]
    assert database.call("SELECT pg_backend_pid()") == session
    with pytest.raises(TransportError, match="NUL"):
        database.call("SELECT %s::text", ("a\0b",))
    assert database.call("SELECT %s::text", ("ab",)) == [("ab",)]


def test_a_statement_that_times_out_is_cancelled(database):
    with pytest.raises(TransportUnavailable, match="no answer within"):
        database.call("SELECT pg_sleep(600)", call_timeout=0.05)
    wait_for(lambda: database.call(SLEEPING) == [(0,)])


@pytest.mark.parametrize(
    "patch",
    ["import gevent.monkey; gevent.monkey.patch_all()", "import eventlet; eventlet.monkey_patch()"],
    ids=["gevent", "eventlet"],
)
def test_other_greenlets_run_while_one_waits_for_the_server(postgres_url, patch):
    command = [sys.executable, "-c", GREEN_PROGRAM.format(patch=patch), postgres_url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.stdout == "unblocked\n", done.stderr
