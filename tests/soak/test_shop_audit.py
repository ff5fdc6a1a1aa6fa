"""The audit of the shop's soak accepts a right outcome, and names each kind of wrong one."""

from dataclasses import replace

import pytest
from tests.examples import rows
from tests.soak.shop.audit import LEVELS, Outcome

pytestmark = pytest.mark.unit

LEVEL = dict.fromkeys(LEVELS, 100)
RIGHT = Outcome(
    orders={1: rows.SHIPPED, 2: rows.SOLD_OUT},
    sold_out={2},
    products={1: (3, 3, 750, 750)},
    recipients={1: (True, 1)},
    unfinished=0,
    failed=0,
    samples=[dict.fromkeys(LEVELS, 10), LEVEL, LEVEL],
    allowed_repeats=0,
)


def order_with(**changes):
    return {"orders": {1: rows.SHIPPED | changes}}


def violations(**changes):
    return list(replace(RIGHT, **changes).violations())


def test_a_right_outcome_has_no_violation():
    assert violations() == []


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"orders": {}}, "no order"),
        (order_with(shipments=[]), "order 1 has wrong rows"),
        (order_with(status="paid"), "order 1 has wrong rows"),
        (order_with(charges=[rows.TOTAL] * 2), "order 1 has wrong rows"),
        ({"sold_out": set()}, "order 2 has wrong rows"),
        ({"products": {1: (6, 3, 750, 750)}}, "lost 6 of its stock"),
        ({"products": {1: (3, 3, 0, 750)}}, "a revenue of 0"),
        ({"recipients": {1: (True, 0)}}, "recipient 1 has 0 messages"),
        ({"unfinished": 1}, "1 jobs are stranded"),
        ({"failed": 1}, "1 jobs failed"),
        *[({"samples": [LEVEL, LEVEL, LEVEL | {name: 130}]}, f"{name} did not") for name in LEVELS],
    ],
)
def test_a_violation_is_found_even_where_rows_may_repeat(changes, message):
    (found,) = violations(**changes, allowed_repeats=10)
    assert message in found


@pytest.mark.parametrize(
    "changes", [order_with(invoices=rows.SHIPPED["invoices"] * 2), {"recipients": {1: (True, 2)}}]
)
def test_a_repeated_row_is_a_violation_unless_it_is_allowed(changes):
    assert violations(**changes) == ["1 rows are repeated, but 0 are allowed"]
    assert violations(**changes, allowed_repeats=1) == []
