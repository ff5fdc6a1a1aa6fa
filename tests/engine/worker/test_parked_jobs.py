"""Jobs that a worker cannot run do not flood its log."""

import datetime
import logging

from taskmq import App, Config
from taskmq.logs import LogSink
from taskmq.testing import FakeClock, worker_for


def test_each_task_with_parked_jobs_has_one_warning_an_hour(caplog):
    clock = FakeClock()
    with App(Config(transport="memory://"), clock=clock) as app:

        @app.task(name="report")
        def report(day: datetime.date): ...

        app.add_sink(LogSink())
        app.submit_many([app.call(name, "soon") for name in ("gone", "moved", "report") * 20])
        counts = []
        for seconds in (0, 60, 3600):
            clock.advance(seconds)
            with worker_for(app) as worker:
                worker.run_until_idle()
            warnings = [r.getMessage() for r in caplog.records if r.levelno == logging.WARNING]
            counts.append(sum("parked, this worker cannot run it" in line for line in warnings))
        assert counts == [3, 3, 6]
        assert sum("cannot run: argument 'day'" in line for line in warnings) <= 3
