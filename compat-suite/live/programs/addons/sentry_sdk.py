"""The transactions and errors that reach Sentry."""

import collector
import common
import scenario
import sentry_sdk
from sentry_sdk.envelope import Envelope

sentry_sdk.init(
    dsn=f"http://key@{collector.ADDRESS}/1",
    release="live",
    traces_sample_rate=1,
    shutdown_timeout=common.TIMEOUT,
    _experiments={"transport_compression_algo": "gzip"},
)
app = scenario.celery_app()
scenario.define_tasks(app)
DATA = ("messaging.destination.name", "messaging.message.retry.count", "messaging.system")


def spans():
    for body in collector.bodies("/api/1/envelope"):
        envelope = Envelope.deserialize(body)
        if event := envelope.get_transaction_event():
            root = {**event["contexts"]["trace"], "description": event["transaction"]}
            for span in (root, *event["spans"]):
                if span["op"].startswith(("queue", "http.server")):
                    data = {key: span.get("data", {}).get(key) for key in DATA}
                    name = f"{span['op']} {span['description']}"
                    details = {**data, "status": span.get("status")}
                    yield span["span_id"], span["parent_span_id"], name, details
        elif event := envelope.get_event():
            errors = [each["type"] for each in event.get("exception", {}).get("values", [])]
            details = {"errors": errors, "job": event["extra"].get("celery-job")}
            yield event["event_id"], event["contexts"]["trace"]["span_id"], "error", details


def main():
    with sentry_sdk.start_transaction(op="http.server", name="request"):
        seen = scenario.run(app)
    sentry_sdk.flush()
    return {**seen, "spans": collector.span_tree(spans())}
