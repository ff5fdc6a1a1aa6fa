"""The transactions and errors that Elastic's Django app sends to the APM server."""

import json
import os

import collector
import django_project
import elasticapm
import scenario
from elasticapm.instrumentation.register import get_instrumentation_objects

app = django_project.celery_app(
    INSTALLED_APPS=["elasticapm.contrib.django"],
    ELASTIC_APM={
        "SERVICE_NAME": "live",
        "SERVER_URL": collector.URL,
        "SERVER_TIMEOUT": "60s",
        "CENTRAL_CONFIG": False,
        "CLOUD_PROVIDER": "none",
        "METRICS_INTERVAL": "0s",
    },
)
scenario.define_tasks(app)
urlpatterns = []


def spans():
    for body in collector.bodies("/intake/v2/events"):
        for line in map(json.loads, body.splitlines()):
            if event := line.get("transaction"):
                details = [event.get("result"), event["outcome"]]
                yield event["id"], event.get("parent_id"), event["name"], details
            elif event := line.get("error"):
                yield event["id"], event["transaction_id"], "error", event["exception"]["message"]


def main():
    # The agent would import every library that it knows, and this environment has dozens.
    os.environ.update(
        {f"SKIP_INSTRUMENT_{each.name.upper()}": "1" for each in get_instrumentation_objects()}
    )
    django_project.set_up()
    client = elasticapm.get_client()
    client.begin_transaction("request")
    seen = scenario.run(app)
    client.end_transaction("request")
    client.close()
    return {**seen, "spans": collector.span_tree(spans())}
