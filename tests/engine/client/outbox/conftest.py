"""An application's database, and an app whose outbox is in it."""

import sqlite3
from contextlib import closing

import psycopg
import pytest

from taskmq import App, Config
from taskmq.testing import worker_for


class Shop:
    """An app, its tasks, and the arguments that they have run with."""

    def __init__(self, **settings):
        self.app = App(Config(**settings))
        self.ran = []

        @self.app.task(name="note")
        def note(value):
            self.ran.append(value)
            return value

        @self.app.task(name="total")
        def total(values):
            return sum(values)

        self.note, self.total = note, total

    def drain(self):
        with worker_for(self.app) as worker:
            worker.run_until_idle(timeout=20)
        return self.ran


@pytest.fixture(params=["postgresql", "sqlite"])
def database(request, tmp_path):
    """The URL of the application's database."""
    if request.param == "postgresql":
        return request.getfixturevalue("postgres_url")
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.execute("CREATE TABLE orders (id integer)")
    return f"sqlite:///{tmp_path}/shop.db"


@pytest.fixture
def connection(database):
    is_sqlite = database.startswith("sqlite")
    opened = (
        sqlite3.connect(database.removeprefix("sqlite:///"))
        if is_sqlite
        else psycopg.connect(database)
    )
    with closing(opened):
        yield opened


@pytest.fixture
def make_shop(database):
    shops = []

    def make(**settings):
        shops.append(Shop(**{"transport": "memory://", "outbox": database, **settings}))
        return shops[-1]

    yield make
    for shop in shops:
        shop.app.close()


@pytest.fixture
def shop(make_shop, redis_url):
    return make_shop(transport=redis_url)
