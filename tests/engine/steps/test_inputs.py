"""Describing a step's arguments never queries a database, and never fails."""

import pytest
from sqlalchemy import create_engine, event
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, Session, mapped_column

from taskmq.steps.inputs import describe, digests

pytestmark = pytest.mark.unit


def test_an_expired_object_is_described_by_its_key():
    class Base(MappedAsDataclass, DeclarativeBase):
        pass

    class Order(Base):
        __tablename__ = "orders"
        number: Mapped[int] = mapped_column(primary_key=True)

    engine, statements = create_engine("sqlite://"), []
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(order := Order(7))
        session.commit()
        event.listen(engine, "before_cursor_execute", lambda *given: statements.append(given))
        assert (describe(order), statements) == ([[7]], [])
    engine.dispose()


def test_huge_and_circular_values_are_told_apart():
    circular = []
    circular.append(circular)
    values = [10**5000 + 1, 10**5000 + 2, "x" * 10**6 + "a", "x" * 10**6 + "b", circular]
    assert len({digests("job", [each]) for each in values}) == len(values)
