"""redbeat: an entry from the settings, and one added while beat runs."""

import common
from redbeat import RedBeatSchedulerEntry

from celery import Celery

app = Celery(**common.URLS)
app.conf.update(redbeat_redis_url=common.REDIS, beat_max_loop_interval=0.5, redbeat_lock_timeout=60)
app.conf.beat_schedule = {"fixed": {"task": "tick", "schedule": 0.5, "args": ["fixed"]}}


@app.task(name="tick")
def tick(label):
    common.note(label)


def main():
    common.start_worker()
    beat = common.start("beat", "-S", "redbeat.RedBeatScheduler")
    common.until(common.notes)
    entry = RedBeatSchedulerEntry("added", "tick", 0.5, args=["added"], app=app).save()
    common.until(lambda: common.notes().count(["added"]) >= 2)
    common.stop(beat)
    counted = RedBeatSchedulerEntry.from_key(entry.key, app=app).total_run_count >= 2
    return {"ran": sorted({label for (label,) in common.notes()}), "runs are counted": counted}
