"""The benchmark of features runs in each interface."""

import pytest
from tests.bench.features.cells import Cell
from tests.bench.features.main import all_cells, rows_of
from tests.bench.shapes.measuring import a_bench

CELLS = [
    Cell("sqlite", "sync", "dedup"),
    Cell("sqlite", "async", "progress"),
    Cell("sqlite", "cli", "dlq-replay"),
    Cell("sqlite", "django", "single-atomic"),
    Cell("sqlite", "celery", "chains"),
]


@pytest.mark.integration
@pytest.mark.extended
def test_each_interface_has_a_row_beside_plain_jobs():
    assert set(CELLS) <= set(all_cells())
    with a_bench(seconds=120) as bench:
        rows = list(rows_of(bench, CELLS, 5))
    assert [row.error or row.control.error for row in rows] == [""] * len(CELLS)
    assert all(row.large.bytes > row.small.bytes and row.beside > 0 for row in rows)
