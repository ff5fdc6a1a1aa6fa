"""Our ``celery`` package."""

import celery

from .common import CONCURRENCY, STORE_URL, async_job

WORKER = f"python -m celery -A {__name__} worker -P asyncio --without-gossip --without-mingle"

app = celery.Celery(broker=STORE_URL)
app.conf.worker_concurrency = CONCURRENCY
# RabbitMQ 4 refuses transient queues that are not exclusive.
app.conf.control_queue_exclusive = app.conf.event_queue_exclusive = True
task = app.task(name="job", ignore_result=True)(async_job)
enqueue, enqueue_sync = task.adelay, task.delay


async def enqueue_many(numbers, pause):
    await celery.group([task.s(number, pause) for number in numbers]).adelay()
