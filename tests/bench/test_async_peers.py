"""The benchmark beside async task queues counts jobs and compares rounds correctly."""

import pytest
from tests.bench.async_peers.lineup import NATIVE
from tests.bench.async_peers.main import parse
from tests.bench.async_peers.order import Measurements, Order
from tests.bench.async_peers.rounds import Result, measure
from tests.bench.async_peers.rows import ROWS
from tests.bench.async_peers.table import markdown


def results_of(name, row, *values):
    return [Result("Redis", name, n, Measurements({row: each})) for n, each in enumerate(values)]


def test_a_row_leads_with_the_fastest_peer_and_pairs_rounds():
    table = markdown(
        results_of(NATIVE, "drain", 100, 400, 900)
        + results_of("streaq", "drain", 10, 40, 90)
        + results_of("ardiq", "drain", 200, 100, 300)
    )
    assert "| drain | ardiq | 200 | 400 | 3.00 | 0.50 to 4.00 | streaq 10.00 |" in table


def test_less_memory_is_better():
    sizes = {NATIVE: 40, "streaq": 80, "ardiq": 30}
    table = markdown([results_of(name, "memory", size)[0] for name, size in sizes.items()])
    assert "| memory | ardiq | 30 | 40 | 0.75 | 0.75 to 0.75 | streaq 2.00 |" in table


def test_a_failed_round_has_no_ratio_and_shows_its_losses():
    failed = Result("Redis", "ardiq", 1, Measurements(drained=9, lost=2, repeated=1, error="stuck"))
    ours, theirs = results_of(NATIVE, "enqueue_sync", 10, 99), results_of("ardiq", "enqueue", 20)
    table = markdown([*ours, *theirs, failed])
    assert "| enqueue_sync | ardiq (awaited) | 20 | 10 | 0.50 | 0.50 to 0.50 |" in table
    assert "| Redis | ardiq | 9 | 2 | 1 |  | stuck |" in table


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--only drain,speed", "'speed' is not one of enqueue"),
        ("--store redis --peers oban", "are not compared on these stores"),
        ("--seconds 0", "must be positive"),
    ],
)
def test_bad_options(arguments, message, capsys):
    with pytest.raises(SystemExit):
        parse(arguments.split())
    assert message in capsys.readouterr().err


@pytest.mark.extended
def test_the_native_api_runs_its_rows(redis_url, redis_server):
    order = Order(list(ROWS), 0.01, redis_server.pid, [], {})
    measured = measure(NATIVE, redis_url, order, stores_results=True)
    assert (measured.error, measured.lost, measured.repeated) == ("", 0, 0)
    assert measured.drained >= 300
    assert set(measured.figures) == set(ROWS) - {"drain_plain"}
