"""Sentry: the span tree of each canvas, and the event of a failure."""

import common
import sentry_sdk
from sentry_sdk.integrations.celery import CeleryIntegration

from celery import Celery


class Notes(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_transaction_event():
            root = {**event["contexts"]["trace"], "description": event["transaction"]}
            for span in (root, *event["spans"]):
                name = f"{span['op']} {span['description']}"
                common.note(span["span_id"], span["parent_span_id"], name)
        elif event := envelope.get_event():
            error = event["exception"]["values"][-1]["type"]
            common.note(event["event_id"], event["contexts"]["trace"]["span_id"], error)


sentry_sdk.init(
    dsn="http://key@127.0.0.1/1",  # never contacted: the transport takes everything
    transport=Notes,
    release="live",
    traces_sample_rate=1,
    default_integrations=False,
    integrations=[CeleryIntegration()],
)
app = Celery(**common.URLS)
run_canvases = common.canvas_runner(app)


@app.task(name="fail")
def fail():
    raise KeyError("x")


def main():
    worker = common.start_worker()
    with sentry_sdk.start_transaction(op="http", name="request"):
        run_canvases()
        fail.delay().get(common.TIMEOUT, propagate=False)
    common.stop(worker)
    return common.span_paths()
