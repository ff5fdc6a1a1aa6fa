"""celery-singleton: a lock is taken when a step is published, and freed however it ends."""

import common
import redis
from celery_singleton import Singleton

from celery import Celery

app = Celery(**common.URLS)
app.conf.singleton_backend_url = common.REDIS


def locks():
    return len(redis.Redis.from_url(common.REDIS).keys("SINGLETONLOCK_*"))


@app.task(base=Singleton)
def single(divisor):
    return locks() // divisor


@app.task
def plain():
    return locks()


def main():
    first, second = single.delay(0), single.delay(0)
    worker = common.start_worker()
    first.get(common.TIMEOUT, propagate=False)
    chained = (plain.si() | single.si(1)).delay()
    seen = {
        "duplicate has the same id": first.id == second.id,
        "locks during the later step": chained.get(common.TIMEOUT),
        "locks before its turn": chained.parent.get(common.TIMEOUT),
    }
    common.stop(worker)
    return {**seen, "locks at the end": locks()}
