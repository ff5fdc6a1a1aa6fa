"""streaq."""

import streaq

from .common import CONCURRENCY, RESULT_TIMEOUT, STORE_URL, async_job

WORKER = f"streaq run {__name__}:app"

app = streaq.Worker(
    redis_url=STORE_URL,
    redis_kwargs={"max_connections": 256},  # each waiting caller holds one, and needs a second
    concurrency=CONCURRENCY,
)
enqueue = app.task(silent=True)(async_job).enqueue


def connected():
    return app


async def enqueue_many(numbers, pause):
    await app.enqueue_many([enqueue(number, pause) for number in numbers])


async def round_trip(number, pause):
    handle = await enqueue(number, pause)
    return (await handle.result(timeout=RESULT_TIMEOUT)).result
