"""The events that reach Bugsnag."""

import bugsnag
import collector
import scenario
from bugsnag.celery import connect_failure_handler

bugsnag.configure(
    api_key="0" * 32,
    endpoint=f"{collector.URL}/notify",
    session_endpoint=f"{collector.URL}/sessions",
    auto_capture_sessions=False,
)
connect_failure_handler()
app = scenario.celery_app()
scenario.define_tasks(app)


def summary(event):
    error = event["exceptions"][0]
    return {
        "context": event["context"],
        "error": [error["errorClass"], error["message"], error["stacktrace"][0]["method"]],
        "task": event["metaData"]["extra_data"],
        "unhandled": event["unhandled"],
    }


def main():
    seen = scenario.run(app)
    events = [event for each in collector.documents("/notify") for event in each["events"]]
    return {**seen, "events": scenario.in_order(map(summary, events))}
