"""Figures are added to the stored periods exactly once, within fixed bounds."""

import math
import threading

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests import services

from celery import Celery
from taskmq import App, Config
from taskmq.admin.history.documents import KIND
from taskmq.admin.history.figures import MAX_ROWS, OTHER, ErrorGroup, Figures, Histogram
from taskmq.admin.history.periods import DAY, HOUR, MINUTE, cover
from taskmq.admin.history.report import Window, report_of, series_of
from taskmq.admin.history.writer import MAX_UNSENT, HistoryWriter
from taskmq.errors import ConfigError, SchemaMismatch, TransportUnavailable
from taskmq.jobs.documents import DocumentChange

NOW = 20_000 * 86_400 + 9 * 3600 + 17 * 60 + 5
DURATIONS = st.lists(st.floats(0, 1e6), min_size=1)


@pytest.fixture
def store(request, tmp_path):
    kind = getattr(request, "param", "memory")
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    with App(Config(transport=local.get(kind) or request.getfixturevalue(f"{kind}_url"))) as app:
        yield app.transport


def record(store, at, task="t", **figures):
    writer = HistoryWriter(store)
    writer.add(at, task, "q", Figures(**(figures or {"succeeded": 1})))
    writer.flush(at)


def succeeded(store, seconds, now=NOW, until=None):
    return report_of(store, Window.of(seconds, now, until)).total.succeeded


@given(DURATIONS, DURATIONS, st.sampled_from([0.5, 0.95]))
def test_a_percentile_of_added_histograms_is_within_a_bucket_of_the_true_one(one, two, share):
    histogram = Histogram.of(one)
    histogram.add(Histogram.of(two))
    values = sorted([*one, *two])
    true = values[math.ceil(share * len(values)) - 1]
    assert histogram.counts == Histogram.of(values).counts
    if 1e-4 < true < 2e5:
        assert true / 1.42 <= histogram.quantile(share) <= true * 1.42


@given(st.integers(0, 5000), st.integers(1, 5000), st.integers(0, 10_000))
def test_periods_cover_a_range_without_gap_or_overlap(first, minutes, now):
    start, end = 60 * first, 60 * (first + minutes)
    periods = cover(start, end, 60 * now)
    assert [each.start for each in periods] == [start, *(each.end for each in periods[:-1])]
    assert periods[-1].end == end or (periods[-1].end > end > 60 * now)


@pytest.mark.parametrize("store", ["memory", "sqlite", "redis", "postgres"], indirect=True)
def test_concurrent_writers_lose_no_count(store):
    def work(writer):
        for _ in range(20):
            writer.add(NOW, "t", "q", Figures(succeeded=1, run=Histogram.of([0.5])))
            writer.flush(NOW)

    writers = [HistoryWriter(store) for _ in range(4)]
    threads = [threading.Thread(target=work, args=(each,)) for each in writers]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    for writer in writers:
        writer.flush(NOW)
    for seconds in (60, 86_400, 30 * 86_400):
        total = report_of(store, Window.of(seconds, NOW)).total
        assert (total.succeeded, total.total_time, total.p95) == (80, 40.0, 0.5)


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_write_with_an_unknown_outcome_counts_once(store, monkeypatch, is_applied):
    def time_out(changes):
        if is_applied:
            write(changes)
        raise TransportUnavailable("timed out")

    write, writer = store.write, HistoryWriter(store)
    writer.add(NOW, "t", "q", Figures(succeeded=1))
    with monkeypatch.context() as patch:
        patch.setattr(store, "write", time_out)
        with pytest.raises(TransportUnavailable):
            writer.flush(NOW)
    record(store, NOW)
    writer.add(NOW, "t", "q", Figures(succeeded=1))
    writer.flush(NOW)
    assert [succeeded(store, each) for each in (60, 86_400, 30 * 86_400)] == [3, 3, 3]


def test_a_long_outage_drops_old_minutes_and_keeps_the_hours(store):
    writer = HistoryWriter(store)
    for minutes in range(300):
        writer.add(NOW - 60 * (299 - minutes), "t", "q", Figures(succeeded=1))
    writer.flush(NOW)
    assert len(store.documents(KIND)) == MAX_UNSENT
    assert (succeeded(store, 3600), succeeded(store, 86_400)) == (60, 300)


def test_a_new_period_overwrites_the_oldest(store):
    for tier in (MINUTE, HOUR, DAY):
        record(store, NOW - tier.seconds * tier.slots, succeeded=100)
        assert tier.period(NOW).slot in {each.name for each in store.documents(KIND)}
    record(store, NOW)
    assert [succeeded(store, each) for each in (60, 3600, 86_400)] == [1, 1, 1]


def test_a_range_in_the_past_shows_its_own_minutes(store):
    for minutes in (0, 130, 131, 600):
        record(store, NOW - 60 * minutes)
    window = Window.of(3600, NOW, until=HOUR.period(NOW).start - 3600)
    assert (window.tier, succeeded(store, 3600, until=window.end)) == (MINUTE, 2)
    assert [each.succeeded for each in series_of(store, window, task="t")][6:9] == [1, 1, 0]
    assert Window.of(3600, NOW, until=NOW - 2 * 86_400).tier == HOUR


def test_names_and_error_types_are_bounded(store):
    writer = HistoryWriter(store)
    for number in range(MAX_ROWS + 50):
        errors = {f"Error{number}": ErrorGroup(1, NOW, NOW)}
        writer.add(NOW, f"{number:x<900}", "q", Figures(failed=1, errors=errors))
    writer.flush(NOW)
    report = report_of(store, Window.of(60, NOW), sort="attempts")
    assert (len(report.tasks), report.total.failed) == (MAX_ROWS + 1, MAX_ROWS + 50)
    assert (report.tasks[0].task, len(report.tasks[1].task)) == (OTHER, 200)
    assert sum(each.task == OTHER for each in report.errors) == 6


@pytest.mark.parametrize("data", [b"", b"\xff", b'{"format":1,"start":%d}\nx' % (NOW - 5)])
def test_a_damaged_period_is_read_as_empty_and_replaced(store, data):
    name = MINUTE.period(NOW).slot
    store.write([DocumentChange(kind=KIND, name=name, data=data, revision="r", expected=None)])
    assert succeeded(store, 60) == 0
    record(store, NOW)
    assert succeeded(store, 60) == 1


def test_a_period_of_a_newer_format_is_neither_read_nor_overwritten(store):
    name, data = MINUTE.period(NOW).slot, b'{"format":2}\n'
    store.write([DocumentChange(kind=KIND, name=name, data=data, revision="r", expected=None)])
    for use in (lambda: record(store, NOW), lambda: succeeded(store, 60)):
        with pytest.raises(SchemaMismatch, match="upgrade taskmq"):
            use()


def test_a_range_or_order_that_does_not_exist_is_refused(store):
    with pytest.raises(ConfigError, match="from 1m to 30d"):
        Window.of(31 * 86_400, NOW)
    with pytest.raises(ConfigError, match="sort must be one of"):
        report_of(store, Window.of(60, NOW), sort="speed")


@pytest.mark.parametrize("client", ["native", "celery"])
def test_a_small_redis_keeps_fewer_names_and_all_counts(start_service, client):
    server = start_service(services.Redis)
    server.cli("CONFIG", "SET", "maxmemory", "25mb")
    is_native = client == "native"
    with (
        App(Config(transport=server.url))
        if is_native
        else Celery(broker=server.url, set_as_current=False)
    ) as app:
        store = (app if is_native else app._taskmq_engine()).transport
        writer = HistoryWriter(store)
        for number in range(100):
            writer.add(NOW, f"t{number}", "q", Figures(succeeded=1))
        writer.flush(NOW)
        minute, month = (report_of(store, Window.of(each, NOW)) for each in (60, 30 * 86_400))
    assert (len(minute.tasks), minute.total.succeeded, len(month.tasks)) == (18, 100, 100)
