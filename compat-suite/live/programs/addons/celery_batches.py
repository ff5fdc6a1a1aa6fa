"""Batch tasks that store each call's outcome themselves, and retry by sending the call again."""

import common
import scenario
from celery_batches import Batches

app = scenario.celery_app()


def run_batch(self, requests):
    for request in requests:
        scenario.announce(self.name, request.id)
        common.note(self.name, request.args, request.kwargs)
        if self.name == "slow":
            common.until(scenario.RELEASE.exists)
        if self.name == "fails":
            app.backend.mark_as_failure(request.id, ValueError("bad number"), call_errbacks=False)
        elif self.name == "retries" and not request.kwargs:
            self.apply_async(request.args, {"again": True}, task_id=request.id, countdown=0.1)
        else:
            app.backend.mark_as_done(request.id, request.args[0] + 1, request=request)


for name in scenario.NAMES:
    # A batch does not continue a chain, so it can only be the last step.
    if name in ("first", "second"):
        app.task(name=name, bind=True)(scenario.work)
    else:
        app.task(name=name, bind=True, base=Batches, flush_every=3, flush_interval=0.2)(run_batch)


def main():
    return {**scenario.run(app), "calls": common.notes()}
