"""The native API."""

import taskmq

from .common import CONCURRENCY, RESULT_TIMEOUT, STORE_URL, STORES_RESULTS, async_job

WORKER = f"python -m taskmq worker -A {__name__}:app --log-level warning"

app = taskmq.App(
    taskmq.Config(
        transport=STORE_URL,
        store_results=STORES_RESULTS,
        pool="asyncio",
        concurrency=CONCURRENCY,
    )
)
task = app.task(name="job")(async_job)
enqueue, enqueue_sync = task.adelay, task.delay


async def enqueue_many(numbers, pause):
    await task.asubmit_many([(number, pause) for number in numbers])


async def round_trip(number, pause):
    handle = await enqueue(number, pause)
    return await handle.aget(RESULT_TIMEOUT)
