"""The spans that a worker under ``ddtrace-run`` sends to the Datadog agent."""

import importlib.util
import os
from pathlib import Path

import collector
import msgpack
import scenario

app = scenario.celery_app()
scenario.define_tasks(app)
SETTINGS = {
    "DD_TRACE_AGENT_URL": collector.URL,
    "DD_DOGSTATSD_URL": f"udp://{collector.ADDRESS}",
    "DD_TRACE_API_VERSION": "v0.4",
    "DD_TRACE_WRITER_INTERVAL_SECONDS": "0.1",
    "DD_CELERY_DISTRIBUTED_TRACING": "true",
    "DD_CRASHTRACKING_ENABLED": "false",
    "DD_INSTRUMENTATION_TELEMETRY_ENABLED": "false",
    "DD_REMOTE_CONFIGURATION_ENABLED": "false",
}


def spans():
    for body in collector.bodies("/v0.4/traces"):
        for trace in msgpack.unpackb(body):
            for span in (each for each in trace if each["name"].startswith("celery.")):
                tags = {**span["meta"], **span["metrics"]}
                tags.pop("celery.hostname", None)  # has two sources; hash order decides
                details = {
                    key: value
                    for key, value in tags.items()
                    if key.startswith(("celery.", "error.type", "error.message"))
                }
                name = f"{span['name']} {span['resource']}"
                yield span["span_id"], span.get("parent_id"), name, details


def main():
    os.environ.update(SETTINGS)
    launcher = Path(importlib.util.find_spec("ddtrace").origin).parents[1] / "bin" / "ddtrace-run"
    seen = scenario.run(app, scenario.start_worker(launcher=[launcher]))
    return {**seen, "spans": collector.span_tree(spans())}
