"""``iterate(..., state=)``."""

import asyncio
import datetime
import threading
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session
from tests.engine.steps.shop_database import Order, database_in, fail_once
from tests.engine.steps.test_iteration import after, fail_once_at
from tests.waiting import PATIENCE

from taskmq import App, Config, RemoteError, Retry, current_task
from taskmq.steps.journal import Journal
from taskmq.testing import FakeClock, worker_for
from taskmq.worker import Worker

also_restarting = pytest.mark.parametrize("config", [{}, {"restart_after_steps": True}])


@pytest.fixture
def result_of(async_worker, retried):
    def run(task):
        job = retried(task)
        async_worker.advance(60)
        return job.get(0)

    return run


@pytest.fixture
def database(request, tmp_path):
    return database_in(request, tmp_path)


@also_restarting
@pytest.mark.parametrize(("source", "cursor"), [(after, int), (range(5), None)])
def test_the_state_outlasts_an_error_in_an_item_and_a_later_sleep(result_of, source, cursor):
    def task():
        state = {"total": 0, "rows": (rows := [])}
        for number in current_task().iterate("rows", source, cursor=cursor, state=state):
            state["total"] += number
            rows.append(number)
            fail_once_at(3, number)
        current_task().sleep("then", 1)
        return state["total"], rows

    assert result_of(task) == [10, [0, 1, 2, 3, 4]]


@also_restarting
def test_nested_async_loops_share_a_state_and_may_break(result_of):
    async def task():
        ctx, state = current_task(), Counter()
        async for shop in ctx.aiterate("shops", "abc", state=state):
            state["shops"] += 1
            async for numbers in ctx.aiterate("rows", range(9), chunks=2, state=state):
                state[shop] += sum(numbers)
                await ctx.astep("count", state.update, ["chunks"])
                await ctx.asleep("pause", 1)
                if 3 in numbers:
                    break
            if shop == "b":
                break
        fail_once()
        return dict(state)

    assert result_of(task) == {"shops": 2, "a": 6, "b": 6, "chunks": 4}


@also_restarting
def test_a_step_may_empty_a_buffer(result_of, effects):
    def flush(rows):
        effects.extend(rows)
        rows.clear()

    def task():
        rows = []
        for number in current_task().iterate("rows", range(5), state={"rows": rows}):
            rows.append(number)
            if number % 2:
                current_task().step("flush", flush, rows)
                fail_once()
        return rows

    assert (result_of(task), effects) == ([4], [0, 1, 2, 3])


@pytest.mark.parametrize("config", [{}, {"serializer": "json"}, {"serializer": "typed"}])
def test_values_keep_their_types(result_of):
    values = {
        1: {(2, "a"): {3}, None: frozenset({b"\xff"})},
        "numbers": [Decimal("1.10"), float("inf"), 2**70, True, 1.0, uuid.UUID(int=7)],
        "at": datetime.datetime(2030, 1, 2, tzinfo=ZoneInfo("UTC")),
        "more": [Counter("aab"), defaultdict(list, a=[1]), deque([1], 3), OrderedDict(a=1)],
    }

    def task():
        state = {}
        for _ in current_task().iterate("rows", [1], state=state):
            state.update(values)
        fail_once()
        return repr(state)

    assert result_of(task) == repr(values)


@pytest.mark.parametrize("count", [10, 600])
def test_shared_references_and_factories_are_kept(result_of, count):
    def group(iterate):
        state = {"groups": [], "sums": defaultdict(lambda: defaultdict(lambda: 1))}
        for number in iterate(state):
            if number % 5 == 0:
                state["last"] = []
                state["groups"].append(state["last"])
            state["last"].append({"id": number})
            state["groups"][0][0]["id"] += 1
            state["sums"][number % 2][number] += 1
            fail_once_at(count - 3, number)
        return state

    def task():
        resumed = group(lambda state: current_task().iterate("rows", range(count), state=state))
        return resumed == group(lambda _: range(count))

    assert result_of(task)


def test_a_container_that_the_loop_has_replaced_is_not_overwritten(result_of):
    def task():
        rows = [{"id": 1}, {"id": 2}]
        state = {"last": rows[0]}
        for row in current_task().iterate("rows", rows, state=state):
            state["last"] = row
        fail_once()
        return [rows[0], state["last"]]

    assert result_of(task) == [{"id": 1}, {"id": 2}]


def test_a_new_key_stays_and_a_deleted_one_does_not_return(result_of):
    def task():
        state = {"header": 1} if current_task().attempt == 1 else {"header": 1, "new": 0}
        for _ in current_task().iterate("rows", [1], state=state):
            del state["header"]
        fail_once()
        return state

    assert result_of(task) == {"new": 0}


def test_a_generator_may_count_in_the_state(result_of):
    def task():
        state = Counter()
        source = (state.update(["read"]) or number for number in range(5))
        for number in current_task().iterate("rows", source, state=state):
            fail_once_at(3, number)
        return state["read"]

    assert result_of(task) == 5


def test_the_state_goes_back_with_a_rollback(result_of, database):
    def task():
        state = Counter()
        with Session(database.engine) as session:
            for number in current_task().iterate("rows", range(6), state=state):
                session.add(Order())
                state["rows"] += 1
                fail_once_at(5, number)
                if number % 3 == 2:
                    session.commit()
        return state["rows"]

    assert result_of(task) == len(database.statuses()) == 6


@pytest.mark.parametrize("crash_at", [1, 3])
def test_rows_that_left_the_query_before_a_crash_are_counted(
    result_of, database, monkeypatch, crash_at
):
    monkeypatch.setattr(Journal, "close", lambda journal, error: error)
    with Session(database.engine) as session, session.begin():
        session.add_all(Order() for _ in range(5))

    def task():
        state, unpaid = Counter(), select(Order).filter_by(is_paid=False)
        with Session(database.engine) as session:
            for order in current_task().iterate("rows", unpaid, session=session, state=state):
                order.is_paid = True
                session.commit()
                state["paid"] += 1
                fail_once_at(crash_at, order.id)
        return state["paid"]

    assert result_of(task) == 5


@pytest.mark.parametrize("config", [{"max_message_bytes": 2000}])
@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (lambda _: range(1), "contains a range"),
        (lambda state: state, "contains itself"),
        (lambda _: "x" * 3000, "max_message_bytes"),
    ],
)
def test_a_bad_state_fails_the_job_and_keeps_its_steps(
    app, worker, retried, effects, value, problem
):
    def task():
        state = {}
        for number in current_task().iterate("rows", range(2), state=state):
            current_task().step("charge", effects.add, number)
            state["bad"] = value and value(state)

    job = retried(task)
    worker.run_until_idle()
    with pytest.raises(RemoteError, match=rf"state of iterate\('rows'\).*{problem}"):
        job.get(0)
    value = None
    app.dead_letters.replay(job.id)
    worker.run_until_idle()
    assert (job.state, effects) == ("SUCCEEDED", [0, 1])


@pytest.mark.parametrize("options", [{}, {"state": None}, {"chunks": 2}])
@pytest.mark.parametrize("method", ["iterate", "aiterate"])
def test_a_loop_without_a_state_is_refused_with_the_change(result_of, method, options):
    def task():
        getattr(current_task(), method)("rows", range(6), **options)

    with pytest.raises(RemoteError, match=rf"ctx.{method}\('rows', ..., state=state\)") as raised:
        result_of(task)
    assert 'state["total"] += amount' in raised.value.message
    assert "state={}" not in raised.value.message


@pytest.mark.parametrize("options", [{}, {"chunks": 1}])
def test_a_loop_stops_after_its_item_at_a_shutdown(app, effects, options):
    @app.task
    def task():
        for item in current_task().iterate("rows", range(9), **options, state={}):
            worker.stop()
            app._runtime.clock.advance(1)
            effects.add(item)

    job = task.delay()
    worker = Worker(app)
    worker.run()
    assert (len(effects), job.state) == (1, "QUEUED")


async def count(name, state, source=range(4)):
    async for _ in current_task().aiterate(name, source, state=state):
        state["items"] += 1
        await current_task().asleep("pause", 1)


def test_concurrent_loops_cannot_share_a_state(result_of):
    async def task():
        state = Counter()
        await asyncio.gather(count("a", state), count("b", state))

    with pytest.raises(RemoteError, match=r"iterate\('b'\) has the same state as a concurrent"):
        result_of(task)


def test_loops_in_two_threads_cannot_share_a_state(result_of):
    async def task():
        state, both = {}, threading.Barrier(2, timeout=PATIENCE)

        def loop(name):
            try:
                items = current_task().iterate(name, range(4), state=state)
            finally:
                both.wait()
            return list(items)

        await asyncio.gather(*(asyncio.to_thread(loop, name) for name in "ab"))

    with pytest.raises(RemoteError, match="has the same state as a concurrent loop"):
        result_of(task)


def test_concurrent_loops_may_have_equal_states(result_of):
    async def task():
        one, other = Counter(), Counter()
        await asyncio.gather(count("a", one), count("b", other))
        return one["items"] + other["items"]

    assert result_of(task) == 8


def test_consecutive_and_nested_loops_share_a_state_across_asyncio_tasks(result_of):
    async def task():
        state = Counter()
        errors = await asyncio.gather(count("failed", state, lambda: 1 / 0), return_exceptions=True)
        await count("first", state)
        async for _ in current_task().aiterate("outer", "ab", state=state):
            await asyncio.create_task(count("inner", state))
            break
        await asyncio.create_task(count("last", state))
        return state["items"], type(errors[0]).__name__

    assert result_of(task) == [12, "ZeroDivisionError"]


inner_options = pytest.mark.parametrize("options", [{}, {"chunks": 1}])


@also_restarting
@inner_options
def test_inner_loops_may_change_a_state_that_they_were_not_passed(result_of, options):
    def task():
        ctx, state = current_task(), {"total": 0, "rows": (rows := [])}
        for shop in ctx.iterate("shops", "ab", state=state):
            state["total"] += 100
            for _ in ctx.iterate("days", range(2), **options, state={}):
                for _ in ctx.iterate("rows", range(2), **options, state={}):
                    state["total"] += 1
                    ctx.step("note", rows.append, shop)
                    fail_once_at(4, len(rows))
            ctx.sleep("pause", 1)
        return state["total"], "".join(rows)

    assert result_of(task) == [208, "aaaabbbb"]


@inner_options
def test_an_inner_async_loop_may_change_the_outer_state(result_of, options):
    async def task():
        ctx, state = current_task(), Counter()
        async for _ in ctx.aiterate("shops", "ab", state=state):
            async for _ in ctx.aiterate("rows", range(3), **options, state={}):
                state["items"] += 1
                await ctx.asleep("pause", 1)
        return state["items"]

    assert result_of(task) == 6


def test_concurrent_inner_loops_cannot_change_the_outer_state(result_of):
    async def inner(name, state):
        async for _ in current_task().aiterate(name, range(3), state={}):
            state["items"] += 1

    async def task():
        async for _ in current_task().aiterate("shops", "ab", state=(state := Counter())):
            await asyncio.gather(inner("a", state), inner("b", state))

    with pytest.raises(RemoteError, match=r"iterate\('shops'\) has changed during"):
        result_of(task)


def test_the_states_of_concurrent_inner_loops_can_be_combined(result_of):
    async def task():
        async for _ in current_task().aiterate("shops", "ab", state=(state := Counter())):
            one, other = Counter(), Counter()
            await asyncio.gather(count("a", one), count("b", other))
            state.update(one + other)
        return state["items"]

    assert result_of(task) == 16


def test_offloading_lifts_the_size_limit(tmp_path):
    def task():
        rows = []
        for letter in current_task().iterate("rows", "abc", state={"rows": rows}):
            rows.append(letter * config.max_message_bytes)
            fail_once_at("c", letter)
        return [row[-1] for row in rows]

    config = Config(transport="memory://", payload_store=tmp_path.as_uri(), offload_above=1000)
    with App(config, clock=FakeClock()) as app, worker_for(app) as worker:
        job = app.task(retry=Retry(max_attempts=2, base=0))(task).delay()
        worker.run_until_idle()
        assert job.get(0) == ["a", "b", "c"]
