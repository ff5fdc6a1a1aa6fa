"""Coroutines and threads that share step names, and races between waits."""

import asyncio
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskmq import current_task
from taskmq.steps import aio

CUSTOMERS = range(4)


class Turns:
    """Lets the customers pass one at a time: backwards in a job's first run, and then forwards."""

    def __init__(self):
        is_first = current_task().deliveries == 1
        self.order = list(reversed(CUSTOMERS) if is_first else CUSTOMERS)
        self.events = {customer: asyncio.Event() for customer in CUSTOMERS}
        self.next()

    def next(self):
        if self.order:
            self.events[self.order.pop(0)].set()

    async def wait(self, customer):
        await self.events[customer].wait()


def finish(app, worker, function):
    job = app.task(function).delay()
    worker.advance(3600)
    return job


def test_one_coroutine_under_gather_keeps_its_values_and_keys(app, async_worker, effects):
    class Card:
        """Nothing in it tells one from another."""

        def __init__(self, customer):
            self._customer = customer

        def charge(self):
            effects.add((self._customer, current_task().step_key))
            if current_task().deliveries == 1 and self._customer == 1:
                raise ConnectionError
            return self._customer

    async def bill():
        ctx, turns = current_task(), Turns()

        async def one(customer):
            await ctx.astep("look up", int)
            await turns.wait(customer)
            try:
                return await ctx.astep("charge", Card(customer).charge)
            finally:
                turns.next()

        receipts = await asyncio.gather(*map(one, CUSTOMERS), return_exceptions=True)
        await ctx.asleep("pause", 1)
        return receipts

    assert finish(app, async_worker, bill).get(0) == list(CUSTOMERS)
    assert [customer for customer, _ in effects] == [3, 2, 1, 0, 1]
    assert len(set(effects)) == len({key for _, key in effects}) == 4


@pytest.mark.parametrize("operation", ["argument", "closure", "child"])
def test_first_steps_in_another_order_find_their_own_records(app, async_worker, effects, operation):
    echo = app.task(name="echo")(lambda customer: effects.add(customer))

    async def bill():
        ctx, turns = current_task(), Turns()

        async def one(customer):
            await turns.wait(customer)
            turns.next()
            if operation == "child":
                return await ctx.arun("charge", echo.call(customer))
            if operation == "closure":
                return await ctx.astep("charge", lambda: effects.add(customer))
            return await ctx.astep("charge", effects.add, customer)

        receipts = await asyncio.gather(*map(one, CUSTOMERS))
        await ctx.asleep("pause", 1)
        return receipts

    assert finish(app, async_worker, bill).get(0) == sorted(effects) == list(CUSTOMERS)


def test_a_value_that_went_to_the_wrong_coroutine_fails_the_job(app, async_worker):
    async def bill():
        ctx, turns = current_task(), Turns()

        async def one(customer):
            await turns.wait(customer)
            receipt = await ctx.astep("charge", abs, customer)
            if ctx.deliveries == 1:
                await ctx.asleep("pause", 1)
            turns.next()
            return receipt

        return await asyncio.gather(*map(one, CUSTOMERS))

    job = finish(app, async_worker, bill)
    assert job.record.dead_reason == "ambiguous_steps"
    assert "concurrent steps are named 'charge'" in job.record.failure.message


def test_threads_find_their_own_records(app, worker):
    def bill():
        ctx = current_task()
        order = reversed(CUSTOMERS) if ctx.deliveries == 1 else CUSTOMERS
        receipts = {}
        for customer in order:
            with ThreadPoolExecutor() as pool:
                receipts[customer] = pool.submit(ctx.step, "charge", abs, customer).result()
        ctx.sleep("pause", 1)
        return [receipts[customer] for customer in CUSTOMERS]

    assert finish(app, worker, bill).get(0) == list(CUSTOMERS)


def test_arguments_that_differ_between_runs_repeat_no_step(app, async_worker, effects):
    clock = itertools.count()

    async def task():
        ctx = current_task()
        found = await asyncio.gather(*(ctx.astep("log", effects.add, next(clock)) for _ in "ab"))
        await ctx.asleep("pause", 1)
        return found

    assert finish(app, async_worker, task).get(0) == sorted(effects) == [0, 1]


async def race(*waits):
    tasks = list(map(asyncio.ensure_future, waits))
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for each in pending:
        each.cancel()
    return [each.result() for each in done]


@pytest.mark.parametrize(
    ("signal", "winner"), [("paid", "paid"), ("cancelled", "cancelled"), (None, None)]
)
def test_a_race_ends_and_has_the_same_winner_in_every_run(
    app, async_worker, effects, signal, winner
):
    @app.task
    async def task():
        ctx = current_task()
        first = await race(
            ctx.await_for("cancelled"), ctx.asleep("limit", 60), ctx.await_for("paid")
        )
        effects.add(first)
        await ctx.asleep("pause", 3600)
        return first

    job = task.delay()
    async_worker.run_until_idle()
    if signal:
        job.signal(signal, signal)
    async_worker.advance(60 if signal is None else 0)
    job.signal("paid", "late")
    job.signal("cancelled", "late")
    async_worker.advance(3600)
    assert job.get(0) == [winner]
    assert all(each == [winner] for each in effects)


def test_the_loser_of_a_race_leaves_its_signal_to_the_next_wait(app, async_worker):
    @app.task
    async def task():
        ctx = current_task()
        return [await race(ctx.await_for("a"), ctx.await_for("b")) for _ in range(2)]

    job = task.delay()
    job.signal("a", 1)
    job.signal("b", 2)
    async_worker.run_until_idle()
    assert job.get(0) == [[1], [2]]


def test_one_coroutine_replays_without_threads_and_shares_the_loop(app, async_worker, monkeypatch):
    hops, turns, blocking = [], [], aio.blocking
    monkeypatch.setattr(aio, "blocking", lambda call: hops.append(call) or blocking(call))

    async def count_turns():
        while True:
            turns.append(await asyncio.sleep(0))

    async def receive(count):
        ctx, total = current_task(), 0
        for _ in range(count):
            total += await ctx.astep("double", lambda n: 2 * n, await ctx.await_for("number"))
            if total == 2:  # the first operations have read the records
                hops.clear()
                counter = asyncio.create_task(count_turns())
        counter.cancel()
        replay = len(hops), len(turns)
        await ctx.await_for("end")
        return total, *replay

    job = app.task(receive).delay(50)
    for _ in range(50):
        job.signal("number", 1)
    async_worker.run_until_idle()
    turns.clear()
    job.signal("end")
    async_worker.run_until_idle()
    total, replay_hops, replay_turns = job.get(0)
    assert (total, replay_hops) == (100, 0)
    assert replay_turns >= 49
