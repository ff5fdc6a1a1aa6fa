"""Beat after a wrong clock, and in the repeated hour at the end of daylight saving time."""

from datetime import datetime, timedelta, timezone

import pytest

from celery import Celery
from celery.beat import PersistentScheduler
from celery.schedules import crontab


@pytest.mark.parametrize(
    ("fields", "runs"),
    [({"minute": 30}, 5), ({"minute": "*/20"}, 15), ({"minute": 30, "hour": 2}, 1)],
)
def test_the_run_count_is_correct_across_a_dst_change(fields, runs):
    app = Celery(set_as_current=False)
    app.conf.timezone = "Europe/Berlin"
    now = datetime(2026, 10, 24, 23, tzinfo=timezone.utc)
    schedule, ran = crontab(app=app, nowfun=lambda: now, **fields), [now]
    for _ in range(60):
        now += timedelta(minutes=5)
        if schedule.is_due(ran[-1]).is_due:
            ran.append(now)
    assert len(ran) - 1 == runs


@pytest.mark.parametrize("second_file", ["first", "new"])
def test_an_entry_runs_again_after_the_clock_was_ahead(tmp_path, second_file):
    with Celery(broker=f"sqlite:///{tmp_path}/db") as app:
        app.conf.beat_schedule = {"tick": {"task": "tick", "schedule": 10}}
        for file, day in (("first", 2), (second_file, 1)):
            times = [datetime(2030, 1, day, tzinfo=timezone.utc)]
            app.now = lambda times=times: times[-1]
            scheduler = PersistentScheduler(app, schedule_filename=str(tmp_path / file))
            scheduler.tick()
            times.append(times[0] + timedelta(seconds=11))
            scheduler.tick()
            scheduler.close()
            assert app.control.purge() == 1
