"""The queue time, depth and busy count that Judoscale's adapter reports."""

import collector
import common
import scenario
from judoscale.celery import judoscale_celery

app = scenario.celery_app()
scenario.define_tasks(app)
SETTINGS = {
    "API_BASE_URL": collector.URL,
    "REPORT_INTERVAL_SECONDS": 0.2,
    "CELERY": {"TRACK_BUSY_JOBS": True},
}


def fresh_report():
    """The metrics of a report that was collected after this call, by queue and kind."""
    count = len(collector.bodies("/v3/reports")) + 2
    common.until(lambda: len(collector.bodies("/v3/reports")) >= count)
    metrics = collector.documents("/v3/reports")[-1]["metrics"]
    return {f"{queue} {kind}": value for _, value, kind, queue in metrics}


def while_busy():
    report = common.until(lambda: (now := fresh_report()).get("celery busy") and now)
    return {key: value > 0 if key.endswith("qt") else value for key, value in report.items()}


def main():
    # No worker consumes these two queues, so their tasks keep waiting.
    first, last = app.tasks["first"], app.tasks["last"]
    first.apply_async([1], queue="plain")
    (first.s(1).set(queue="chain") | last.s()).delay()
    app.send_task("succeeds", [0])
    judoscale_celery(app, extra_config=SETTINGS)
    seen = scenario.run(app, while_busy=while_busy)
    # The time of an empty queue is the adapter's own delay, which may round to zero.
    del seen["while busy"]["celery qt"]
    return seen
