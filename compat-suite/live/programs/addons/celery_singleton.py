"""A duplicate gets the running task's result, and every lock is released."""

import common
import redis
import scenario
from celery_singleton import Singleton

app = scenario.celery_app(singleton_backend_url=common.REDIS)


def locks():
    return len(redis.Redis.from_url(common.REDIS).keys("SINGLETONLOCK_*"))


def check_lock(task):
    lock = task.generate_lock(task.name, task.request.args, task.request.kwargs)
    common.note(task.name, task.get_existing_task_id(lock) == task.request.id)
    if task.name == "retries" and not task.request.retries:
        # Otherwise Singleton drops the retry as a duplicate of this run, on Celery too.
        task.unlock(lock)


scenario.define_tasks(app, check_lock, base=Singleton)


def main():
    def is_deduplicated():
        return app.tasks["slow"].delay(1).id == scenario.started("slow")

    seen = scenario.run(app, while_busy=is_deduplicated)
    return {**seen, "holds its lock": common.notes(), "locks at the end": locks()}
