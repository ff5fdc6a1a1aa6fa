"""A duplicate is refused while the task runs, and every lock is released."""

import common
import redis
import scenario
from celery_once import AlreadyQueued, QueueOnce

app = scenario.celery_app(
    ONCE={"backend": "celery_once.backends.Redis", "settings": {"url": common.REDIS}}
)


def locks(name=""):
    return sorted(map(bytes.decode, redis.Redis.from_url(common.REDIS).keys(f"qo_{name}*")))


scenario.define_tasks(app, lambda task: common.note(locks(task.name)), base=QueueOnce)


def send_duplicate():
    try:
        return app.tasks["slow"].delay(1).state
    except AlreadyQueued:
        return "refused"


def main():
    seen = scenario.run(app, while_busy=send_duplicate)
    return {**seen, "locks in each run": common.notes(), "locks at the end": locks()}
