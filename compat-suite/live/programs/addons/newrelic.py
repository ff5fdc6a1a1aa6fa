"""What a worker under ``newrelic-admin`` reports. In developer mode the agent opens no socket."""

import json
import os
from pathlib import Path

import common
import newrelic
import scenario
from newrelic.common.agent_http import DeveloperModeClient

app = scenario.celery_app()
scenario.define_tasks(app)
PLATFORMS = (
    "aws",
    "azure",
    "azurefunction",
    "azureappservice",
    "docker",
    "gcp",
    "kubernetes",
    "pcf",
)
SETTINGS = {
    "app_name": "live",
    "developer_mode": "true",
    "startup_timeout": common.TIMEOUT,
    "shutdown_timeout": common.TIMEOUT,
    "package_reporting.enabled": "false",
    **{f"utilization.detect_{platform}": "false" for platform in PLATFORMS},
}
send_request = DeveloperModeClient.send_request


def note_events(self, method="POST", path="", params=None, headers=None, payload=None):
    if params and params.get("method") in ("analytic_event_data", "error_event_data"):
        for event, *_ in json.loads(payload)[2]:
            name = event.get("name") or event["transactionName"]
            common.note(event["type"], name, event.get("error.class"), "parentId" in event)
    return send_request(self, method, path, params, headers, payload)


DeveloperModeClient.send_request = note_events


def main():
    lines = [f"{name} = {value}" for name, value in SETTINGS.items()]
    Path("newrelic.ini").write_text("\n".join(["[newrelic]", *lines]))
    os.environ["NEW_RELIC_CONFIG_FILE"] = "newrelic.ini"
    admin = Path(newrelic.__file__).parents[1] / "bin" / "newrelic-admin"
    seen = scenario.run(app, scenario.start_worker(launcher=[admin, "run-program"]))
    return {**seen, "events": scenario.in_order(common.notes())}
