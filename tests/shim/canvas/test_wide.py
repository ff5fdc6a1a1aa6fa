"""Wide canvases: what a failure reads, and what calls on many members cost."""

from collections import Counter
from contextlib import closing

import pytest
from tests import services
from tests.shim.canvas.conftest import make_tasks
from tests.waiting import PATIENCE

from celery import Celery, chord, group
from celery._bridge.engine import engine_for
from celery._bridge.execution.dropped_tasks import report_skipped
from celery.exceptions import BackendError, ChordError
from celery.result import AsyncResult, ResultSet
from taskmq import JobState
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.transport.revival import revive, unmet
from taskmq.worker import Worker
from taskmq_celery.message import FOLLOWERS
from taskmq_celery.wire.merged import MergedTransport

WIDTH = 60


@pytest.fixture
def fetched(app, monkeypatch):
    """Counts the reads of the store, and the records and results that they return."""
    counts, store = Counter(), engine_for(app).transport

    def counting(read):
        def counted(wanted):
            records = read(wanted)
            counts.update(reads=1, records=len(records))
            counts["results"] += sum(bool(each and each.result) for each in records)
            return records

        return counted

    for name in ("get", "find"):
        monkeypatch.setattr(store, name, counting(getattr(store, name)))
    return counts


def handles(app, result):
    return ResultSet([app.AsyncResult(each.id) for each in result.results], app=app)


@pytest.mark.parametrize("url", ["sqlite"], indirect=True)
class TestInAJobStore:
    def test_states_are_read_together_and_without_results(self, app, t, work, fetched):
        sent = group(t.same.s(n) for n in range(WIDTH)).apply_async()
        assert not sent.ready()
        assert fetched["records"] == 1
        work()
        fetched.clear()
        assert handles(app, sent).ready()
        assert handles(app, sent).successful()
        assert not handles(app, sent).failed()
        assert handles(app, sent).completed_count() == WIDTH
        assert app.AsyncResult(sent[0].id).state == "SUCCESS"
        assert (fetched["reads"], fetched["results"]) == (7, 0)

    @pytest.mark.parametrize("method", ["get", "join"])
    def test_values_are_read_together(self, app, t, work, fetched, method):
        sent = group(t.same.s(n) for n in range(WIDTH)).apply_async()
        work()
        assert sent.ready()
        fetched.clear()
        assert getattr(sent, method)(timeout=PATIENCE) == list(range(WIDTH))
        assert fetched["reads"] <= 3

    def test_a_task_that_the_worker_ignores_is_not_ready(self, as_celery_5_7, app, work):
        sent = ResultSet([app.send_task("quiet") for _ in range(3)], app=app)
        app.task(lambda: 1, name="quiet", ignore_result=True)
        work()
        assert (sent.completed_count(), sent[0].state) == (0, "PENDING")

    def test_a_result_that_is_gone_after_its_state_was_read_raises(self, app, t, work):
        sent = group(t.same.s(n) for n in range(3)).apply_async()
        work()
        assert sent.successful()
        handles(app, sent).forget()
        for result in (sent[2], sent):
            with pytest.raises(BackendError, match="expired or was forgotten"):
                result.get(timeout=PATIENCE)

    def test_a_callback_gets_the_result_when_its_state_is_read(self, t, work):
        sent, seen = t.same.delay(5), []
        sent.then(lambda result: seen.append(result.result))
        work()
        assert sent.ready()
        assert seen == [5]

    def test_each_skipped_member_costs_few_records(self, t, work, fetched):
        first = group(t.fail.s(n) for n in range(WIDTH))
        sent = chord(first, group(t.same.si(n) for n in range(WIDTH))).apply_async()
        work()
        fetched.clear()
        assert {each.result.args for each in sent} == {("deliberate", 0)}
        assert fetched["records"] < 6 * WIDTH


def test_forgetting_a_group_deletes_its_parents_and_calls_overrides(app, t, work):
    called = []

    class Own(AsyncResult):
        def forget(self):
            called.append(self.id)

    sent = group(t.same.s(1) | t.add.s(1), t.fail.s(), t.same.s(2)).apply_async()
    work()
    assert (sent.completed_count(), sent.failed()) == (2, True)
    ResultSet([*sent, Own("other", app=app)], app=app).forget()
    assert [each.state for each in (*sent, sent[0].parent)] == ["PENDING"] * 4
    assert called == ["other"]


def test_a_wide_groups_ids_are_not_delivered_to_each_member(app, t, value):
    sent = (t.same.s(1) | group(t.add.s(n) for n in range(WIDTH))).apply_async()
    assert value(sent) == list(range(1, WIDTH + 1))
    (source,) = engine_for(app).transport.get([sent.parent.id])
    assert len(source.result.data) < 100
    (children,) = app.AsyncResult(source.id).children
    assert [each.id for each in children] == [each.id for each in sent]


@pytest.mark.parametrize("reads", [False, True])
def test_a_group_passes_values_to_the_next_only_if_a_task_reads_them(app, t, value, reads):
    last = t.total.s() if reads else t.same.si(45)
    second = group(*(t.same.si(n) for n in range(9)), last)
    sent = chord(group(t.same.s(n) for n in range(10)), second).apply_async()
    jobs = engine_for(app).transport.find(JobFilter())
    assert sum(load(job.envelope).feeds for job in jobs) == (11 if reads else 0)
    assert value(sent) == [*range(9), 45]


def test_merged_stores_revive_a_job_in_either(app, t, value):
    sent = (t.same.s(1) | t.add.s(1)).apply_async()
    store = engine_for(app).transport
    store.revoke([sent.id])
    with closing(Celery(broker="memory://other", set_as_current=False)) as other:
        merged = MergedTransport(engine_for(other).transport, [store])
        assert unmet(merged, [sent.id, "unknown"]) == [[sent.parent.id], []]
        assert revive(merged, [sent.id, "unknown"], {}) == [True, False]
    assert value(sent) == 2


class TestWithARedisBackend:
    @pytest.fixture
    def proxy(self, start_service, redis_server, redis_url):
        return start_service(services.Proxy, redis_server)

    @pytest.fixture
    def app(self, proxy, native_canvases):
        with closing(Celery(broker=proxy.url, backend=proxy.url)) as made:
            yield made

    @pytest.mark.parametrize("has_followers", [True, False], ids=["current", "from 0.5.0"])
    def test_a_failure_writes_the_steps_that_it_skips(self, app, monkeypatch, has_followers):
        if not has_followers:
            monkeypatch.setattr("taskmq_celery.graph.calls._followers", lambda *_: {})
        t = make_tasks(app)
        link, middle = t.note.s(), t.same.s()
        parts = [t.become.s(t.fail.s().set(link=link)) | middle, t.join.s(t.fail.s())]
        ids = link.freeze().id, middle.freeze().id
        sent = chord(parts, t.total.s().set(task_id="body") | t.same.s()).apply_async()
        engine = engine_for(app, pool="solo")
        Worker(engine, queues=["celery"]).run_until_idle(PATIENCE)
        failed = engine.transport.find(JobFilter(states=(JobState.FAILED,)))
        assert [FOLLOWERS in load(job.envelope).headers for job in failed] == [has_followers] * 2
        report_skipped(app, [job.id for job in failed])
        assert [app.backend.get_state(each) for each in ids] == ["PENDING", "FAILURE"]
        for each in ("body", sent.id):
            assert isinstance(app.backend.get_result(each), ChordError)

    def test_calls_on_a_group_take_few_round_trips(self, app, proxy):
        sent = group(make_tasks(app).same.s(n) for n in range(WIDTH)).apply_async()
        before = proxy.round_trips
        sent.revoke()
        assert handles(app, sent).ready()
        sent.forget()
        assert proxy.round_trips - before < WIDTH
        assert not any(app.backend.mget([app.backend.get_key_for_task(e.id) for e in sent]))

    def test_revoked_members_are_written_unless_they_have_succeeded(self, app):
        sent = group(make_tasks(app).same.s(n) for n in range(3)).apply_async()
        app.backend.mark_as_done(sent[1].id, 1)
        sent.revoke()
        states = [app.backend.get_state(each.id) for each in sent]
        assert states == ["REVOKED", "SUCCESS", "REVOKED"]

    def test_a_revocation_stands_if_the_backend_refuses_its_batch(self, app, monkeypatch, caplog):
        def refuse(entries):
            raise OSError("no space")

        monkeypatch.setattr(app.backend, "_set_all", refuse)
        monkeypatch.setattr(app.backend, "connection_errors", ())
        sent = group(make_tasks(app).same.s(n) for n in range(3)).apply_async()
        sent.revoke()
        assert "Cannot store the outcome" in caplog.text
        assert [each.state for each in handles(app, sent)] == ["REVOKED"] * 3
