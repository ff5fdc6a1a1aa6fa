"""The notices and Insights events that reach Honeybadger."""

import json

import collector
import common
import scenario
from honeybadger import honeybadger
from honeybadger.contrib import CeleryHoneybadger

app = scenario.celery_app(
    HONEYBADGER_API_KEY="key",
    HONEYBADGER_ENDPOINT=collector.URL,
    HONEYBADGER_INSIGHTS_ENABLED=True,
    HONEYBADGER_EVENTS_BATCH_SIZE=1,
)
CeleryHoneybadger(app, report_exceptions=True)
scenario.define_tasks(app)
FIELDS = ("task_name", "state", "retries", "group", "request_id")


def events():
    """The agent does not flush at exit, so this is read before the shutdown."""
    lines = [line for body in collector.bodies("/v1/events") for line in body.splitlines()]
    found = {(event["task_id"], event["retries"]): event for event in map(json.loads, lines)}
    rows = scenario.in_order([event.get(field) for field in FIELDS] for event in found.values())
    return rows if any(row[0] == "last" for row in rows) else None


def main():
    honeybadger.set_event_context(request_id="r1")
    seen = scenario.run(app, while_busy=lambda: common.until(events))
    notices = [
        [each["error"]["class"], each["error"]["message"], each["request"]]
        for each in collector.documents("/v1/notices")
    ]
    return {**seen, "notices": scenario.in_order(notices)}
