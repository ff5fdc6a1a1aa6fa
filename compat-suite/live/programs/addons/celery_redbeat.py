"""Entries that are added to Redis while beat runs, and beat's lock after it has stopped."""

from datetime import timedelta

import common
import periodic
import redis
import scenario
from redbeat import RedBeatSchedulerEntry

app = scenario.celery_app(redbeat_redis_url=common.REDIS, redbeat_lock_timeout=300)
periodic.define_tasks(app)
HOUR = timedelta(hours=1)


def main():
    keys = {}

    def add_entry(name):
        overdue = app.now() - HOUR
        entry = RedBeatSchedulerEntry(name, name, HOUR, args=[1], last_run_at=overdue, app=app)
        keys[name] = entry.save().key

    seen = periodic.run(app, "redbeat.RedBeatScheduler", add_entry)
    entries = [RedBeatSchedulerEntry.from_key(key, app=app) for key in keys.values()]
    return {
        **seen,
        "runs": {entry.name: entry.total_run_count for entry in entries},
        "locked": redis.Redis.from_url(common.REDIS).exists("redbeat::lock"),
    }
