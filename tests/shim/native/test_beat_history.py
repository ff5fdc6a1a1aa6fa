"""The schedules of a converted app continue from the last runs of Celery's beat."""

import os
import sys
import time

from tests.launcher import run_command

from celery import Celery
from celery._bridge.control.beat_state import LastRuns
from celery.beat import ScheduleEntry
from taskmq import App, Config
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.schedule import every
from taskmq.scheduler import SCHEDULE, Scheduler

DAY = 86_400
WRITE_FILE = """
import datetime, celery, celery.beat

app = celery.Celery(broker="memory://")
app.conf.beat_schedule = {
    name: {"task": "tick", "schedule": 86400} for name in ("overdue", "recent")
}
app.add_periodic_task(86400, app.signature("tick", (1,)))
app.finalize()
scheduler = celery.beat.PersistentScheduler(app, schedule_filename="last-runs")
for name, entry in scheduler.schedule.items():
    entry.last_run_at -= datetime.timedelta(hours=1 if name == "recent" else 25)
scheduler.close()
"""


def due_at_start(url, beat_file):
    config = Config(transport=url, drain_celery=True, celery_beat_file=str(beat_file))
    with App(config) as app:
        app.task(name="tick")(lambda *args: None)
        for name, args in {"overdue": (), "recent": (), "unnamed": (1,), "new": ()}.items():
            app.schedule(every("tick", seconds=DAY, from_last_run=True, name=name, args=args))
        for _ in range(2):  # The second scheduler must not add a run.
            Scheduler(app).run_once()
        jobs = app.transport.find(JobFilter())
        return sorted(load(job.envelope).headers[SCHEDULE] for job in jobs)


def test_the_file_of_the_real_celery_is_read(real_celery, tmp_path):
    environment = os.environ | {"PYTHONPATH": str(real_celery)}
    run_command(
        [sys.executable, "-c", WRITE_FILE],
        cwd=tmp_path,
        env=environment,
        check=True,
        preload="celery",
    )
    url = f"sqlite:///{tmp_path}/jobs.db"
    assert due_at_start(url, tmp_path / "last-runs") == ["overdue", "unnamed"]


def test_the_record_in_the_store_is_read_without_a_file(redis_url, tmp_path):
    with Celery("shop", broker=redis_url, set_as_current=False) as old:
        for name, hours in {"overdue": 25, "recent": 1}.items():
            entry = ScheduleEntry(name, "tick", schedule=DAY, app=old)
            assert LastRuns(old).note(entry, time.time() - hours * 3600, None, 1)
    assert due_at_start(redis_url, tmp_path / "absent") == ["overdue"]
    assert list(tmp_path.iterdir()) == []


def test_a_damaged_file_is_reported_and_left_alone(tmp_path, caplog):
    file = tmp_path / "last-runs"
    file.write_text("damaged")
    assert due_at_start(f"sqlite:///{tmp_path}/jobs.db", file) == []
    assert "cannot read Celery's schedule file" in caplog.text
    assert file.read_text() == "damaged"
