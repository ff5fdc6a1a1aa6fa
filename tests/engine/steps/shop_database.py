"""An application's database for the tests of transactions, and the store inside or beside it."""

import enum

import pytest
from sqlalchemy import ForeignKey, create_engine, select
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship
from sqlalchemy.pool import NullPool

from taskmq import current_task


class Base(DeclarativeBase):
    pass


class Kind(enum.Enum):
    LETTER = 1
    PARCEL = 2


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    status: Mapped[str] = mapped_column(default="new")
    rank: Mapped[int | None]
    kind: Mapped[Kind] = mapped_column(default=Kind.LETTER)
    is_paid: Mapped[bool] = mapped_column(default=False)
    lines: Mapped[list["Line"]] = relationship()


class Line(Base):
    __tablename__ = "order_lines"
    order_id: Mapped[int] = mapped_column(ForeignKey("orders.id"), primary_key=True)
    number: Mapped[int] = mapped_column(primary_key=True)


class Database:
    def __init__(self, url, store):
        self.url, self.store, self.is_shared = url, store, url == store
        self.is_sqlite = url.startswith("sqlite")
        self.engine = create_engine(self._url_with("psycopg"), poolclass=NullPool)
        driver = "aiosqlite" if self.is_sqlite else "asyncpg"
        self.async_engine = create_async_engine(self._url_with(driver), poolclass=NullPool)
        Base.metadata.create_all(self.engine)

    def _url_with(self, driver):
        is_default = self.is_sqlite and driver == "psycopg"
        return self.url if is_default else self.url.replace("://", f"+{driver}://", 1)

    def statuses(self):
        with self.engine.connect() as connection:
            return sorted(connection.scalars(select(Order.status)))


def database_in(request, tmp_path):
    """For the parameters ``sqlite``, ``postgres``, and either with ``+other`` for another store."""
    kind, _, store = getattr(request, "param", "sqlite+other").partition("+")
    url = (
        f"sqlite:///{tmp_path}/shop.db"
        if kind == "sqlite"
        else request.getfixturevalue("postgres_url")
    )
    return Database(url, f"sqlite:///{tmp_path}/jobs.db" if store else url)


def on(*places):
    return pytest.mark.parametrize("database", places, indirect=True)


def fail_once():
    if current_task().attempt == 1:
        raise ConnectionError
