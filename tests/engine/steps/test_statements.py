"""Which SQL statements count as a step's writes."""

import pytest

from taskmq.transactions.statements import may_write

pytestmark = pytest.mark.unit


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("/* app */ SELECT count(*) FROM orders WHERE id IN (SELECT 1) FOR UPDATE", False),
        ("(SELECT 1) UNION (SELECT 2)", False),
        ("SELECT pg_advisory_xact_lock(1)", False),
        ('SAVEPOINT "s1"', False),
        ("WITH gone AS (DELETE FROM orders RETURNING id) SELECT * FROM gone", True),
        ("WITH a AS (SELECT 1) UPDATE orders SET rank = 1", True),
        ("SELECT * FROM book_order(7)", True),
        ("SELECT pg_notify('a', 'b')", True),
        ("SELECT 1; DELETE FROM orders", True),
        ("SET LOCAL lock_timeout = '1s'; UPDATE orders SET rank = 1", True),
        ("SELECT book_order (extract(epoch FROM now()))", True),
        ("SELECT max(rank) FROM orders", False),
        ("SELECT EXISTS (SELECT 1 FROM orders)", False),
        ("CALL book_order(7)", True),
        (b"SELECT 1", True),
    ],
)
def test_only_known_reads_are_no_writes(statement, expected):
    assert may_write(statement) is expected
