"""The generator of the module ``random`` is the application's: it may seed it."""

import random

import pytest

from taskmq import App, Config
from taskmq.errors import TransportError
from taskmq.worker.store.backoff import Backoff
from taskmq.worker.timing import REAL


@pytest.fixture(autouse=True)
def _state_restored():
    state = random.getstate()
    yield
    random.setstate(state)


@pytest.mark.parametrize("arguments", [(), (REAL.draw,)], ids=["default", "worker"])
def test_workers_with_one_seed_reconnect_at_different_times(arguments):
    def first_delay():
        random.seed(1)
        return Backoff(*arguments).next()

    assert first_delay() != first_delay()


def test_a_store_error_leaves_a_seeded_sequence_unchanged(postgres_server):
    with App(Config(transport=postgres_server.create_database("dropped-under-an-app"))) as app:
        app.transport.stats()
        postgres_server.drop_database("dropped-under-an-app")
        state = random.getstate()
        with pytest.raises(TransportError):
            app.transport.stats()
        assert random.getstate() == state
