"""``adelay``, ``aapply_async`` and ``aget``."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from tests import services
from tests.shim.pools.test_asyncio_pool import ask
from tests.waiting import PATIENCE

from celery import Celery, exceptions, group


@pytest.fixture(params=["redis", "database", "store"])
def client(request, tmp_path):
    """An app without a worker: tests store the results themselves."""
    store = f"sqlite:///{tmp_path}/jobs.db"
    backend = {"database": f"db+sqlite:///{tmp_path}/results.db", "store": "rpc://"}
    with ExitStack() as stack:
        url = backend.get(request.param) or stack.enter_context(services.Redis()).url
        yield stack.enter_context(Celery(broker=store, backend=url, set_as_current=False))


def test_many_waiters_share_one_thread_and_survive_cancellations(client):
    async def main():
        before = set(threading.enumerate())
        waits = [asyncio.create_task(client.AsyncResult(f"t{n}").aget(PATIENCE)) for n in range(60)]
        with pytest.raises(exceptions.TimeoutError):
            await client.AsyncResult("never").aget(0.05)
        assert [each.name for each in set(threading.enumerate()) - before] == ["celery-results"]
        for each in waits[30:]:
            each.cancel()
        for n in range(30):
            client.backend.mark_as_done(f"t{n}", n)
        return await asyncio.gather(*waits[:30])

    assert asyncio.run(main()) == list(range(30))


def test_errors_of_tasks_parents_and_members(client):
    client.backend.mark_as_failure("bad", KeyError("k"))
    client.backend.mark_as_done("good", 1)
    result = client.AsyncResult

    async def main():
        for failing in (
            result("bad"),
            result("never", parent=result("bad")),
            client.GroupResult("g", [result("never"), result("bad")]),
        ):
            with pytest.raises(KeyError):
                await failing.aget(PATIENCE)
        nested = client.GroupResult("g", [result("bad"), client.GroupResult("h", [result("good")])])
        error, inner = await nested.aget(PATIENCE, propagate=False)
        return type(error), inner, await client.GroupResult("e", []).aget()

    assert asyncio.run(main()) == (KeyError, [1], [])


def test_loops_in_several_threads(client):
    client.backend.mark_as_done("good", 1)
    with ThreadPoolExecutor(3) as threads:
        values = threads.map(
            lambda _: asyncio.run(client.AsyncResult("good").aget(PATIENCE)), range(6)
        )
        assert list(values) == [1] * 6


def test_an_outage_is_waited_out_and_an_unreadable_record_fails_alone():
    async def main(app, redis):
        redis.stop()
        waits = [asyncio.create_task(app.AsyncResult(each).aget(PATIENCE)) for each in "ab"]
        while True:
            with pytest.raises(exceptions.TimeoutError) as timeout:
                await app.AsyncResult("c").aget(0.05)
            if timeout.value.__cause__ is not None:
                break
        redis.start()
        app.backend.client.set(app.backend.get_key_for_task("a"), b"{")
        app.backend.mark_as_done("b", 2)
        return await asyncio.gather(*waits, return_exceptions=True)

    with services.Redis() as redis, Celery(broker="memory://", set_as_current=False) as app:
        app.conf.result_backend = redis.url
        error, value = asyncio.run(main(app, redis))
    assert (type(error).__name__, value) == ("DecodeError", 2)


def test_aget_without_a_backend_raises():
    app = Celery(broker="memory://", backend="disabled", set_as_current=False)
    with app, pytest.raises(NotImplementedError):
        asyncio.run(app.AsyncResult("a").aget(PATIENCE))


@pytest.mark.cell("asyncio", "eager mode")
def test_eager_tasks_run_on_the_callers_loop(app):
    app.conf.task_always_eager = True

    @app.task(bind=True, shared=False)
    async def nest(self, depth):
        below = await (await nest.adelay(depth - 1)).aget() if depth else []
        assert self.request.args[0] == depth
        return [id(asyncio.get_running_loop()), *below]

    async def main():
        result = await group(nest.s(12), nest.s(0)).aapply_async()
        return await result.aget(), id(asyncio.get_running_loop())

    values, loop = asyncio.run(main())
    assert values == [[loop] * 13, [loop]]


def test_a_task_that_raises_stop_iteration_keeps_its_error(app):
    @app.task(shared=False)
    def stops():
        next(iter(()))

    assert type(stops.apply().result) is StopIteration
    with pytest.raises(StopIteration):
        stops.apply(throw=True)


@pytest.mark.extended
def test_rpc_replies_reach_the_calling_thread(program, rabbitmq_url):
    program.add_to_tasks(
        """
        import asyncio
        from celery import group

        @app.task
        async def parent():
            return await (await add.adelay(1, 1)).aget(60)
        """
    )
    program.environment["CELERY_BROKER_URL"] = rabbitmq_url
    program.ready_worker("-P", "asyncio")
    assert ask(
        program,
        """
        sent = await asyncio.gather(*(add.adelay(n, n) for n in range(300)))
        by_id = await asyncio.gather(*(app.AsyncResult(each.id).aget(60) for each in sent))
        both = await group(add.s(1, 2), parent.s()).adelay()
        blocking = (await group(add.s(1, 2)).adelay()).get(60)
        return sum(by_id), await both.aget(60), await add.delay(2, 2).aget(60), blocking
        """,
    ) == [89700, [3, 2], 4, [3]]
