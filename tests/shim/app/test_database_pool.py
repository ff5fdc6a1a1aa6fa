"""The connections of a ``db+`` backend, which the threads of a process share."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from tests.waiting import PATIENCE

from celery.backends.database import engines
from celery.exceptions import BackendGetMetaError

LIMIT = 15


@pytest.fixture
def app_with(make_app, postgres_url):
    def make(**options):
        url = postgres_url.replace("postgresql:", "db+postgresql+psycopg:")
        return make_app(backend=url, database_engine_options=options)

    return make


def engine_of(app):
    return app.backend.session_manager.get_engine(app.backend.url, **app.backend.engine_options)


def server_pid(backend):
    with backend.ResultSession() as session:
        return session.scalar(sa.text("SELECT pg_backend_pid()"))


@pytest.mark.parametrize(("options", "limit"), [({}, LIMIT), ({"max_overflow": 0}, 5)])
def test_many_threads_store_their_results_through_few_connections(app_with, options, limit):
    app, threads = app_with(**options), 2 * LIMIT
    pool, in_use, together = engine_of(app).pool, [], threading.Barrier(threads)
    sa.event.listen(pool, "checkout", lambda *_: in_use.append(pool.checkedout()))

    def store(number):
        backend = app.backend
        together.wait(PATIENCE)
        backend.on_backend_retryable_error(OSError())
        backend.mark_as_done(str(number), number)
        return engine_of(app).pool

    with ThreadPoolExecutor(threads) as executor:
        assert set(executor.map(store, range(threads))) == {pool}
    assert max(in_use) <= limit
    assert [app.backend.get_result(str(each)) for each in range(threads)] == list(range(threads))


@pytest.mark.parametrize(("options", "is_kept"), [({}, False), ({"pool_size": 1}, True)])
def test_a_producer_keeps_a_connection_only_on_request(app_with, options, is_kept):
    backend = app_with(**options).backend
    assert (server_pid(backend) == server_pid(backend)) is is_kept
    backend.close()


def test_the_options_can_choose_another_pool(app_with):
    assert type(engine_of(app_with(poolclass=sa.NullPool)).pool) is sa.NullPool


def test_an_exhausted_pool_raises_instead_of_blocking(app_with, monkeypatch):
    monkeypatch.setattr(engines, "POOL_TIMEOUT", 0.01)
    app = app_with(pool_size=1, max_overflow=0)
    backend = app.backend
    backend.max_retries = 0
    with engine_of(app).connect(), pytest.raises(BackendGetMetaError):
        backend.get_state("t")
    backend.close()


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_process_leaves_its_parents_connection_alone(app_with):
    backend = app_with(pool_size=1).backend
    parents = server_pid(backend)
    if (child := os.fork()) == 0:
        status = 1
        try:
            status = int(server_pid(backend) == parents)
            backend.close()
        finally:
            os._exit(status)
    assert os.waitpid(child, 0)[1] == 0
    assert server_pid(backend) == parents
    backend.close()
