"""The state RETRY never replaces the outcome of a later attempt."""

import pytest

pytestmark = pytest.mark.integration

OVERTAKEN = """
import time
from celery import signals

@app.task(name="flaky", bind=True)
def flaky(self, divisor):
    if not self.request.retries:
        try:
            raise OSError("first attempt")
        except OSError as error:
            raise self.retry(exc=error, countdown=0)
    return 1 / divisor

@signals.after_task_publish.connect
def wait_for_next_attempt(headers, **_):
    while app.backend.get_task_meta(headers["id"], cache=False)["status"] in ("PENDING", "RETRY"):
        time.sleep(0.01)

@signals.task_retry.connect
def on_retry(request, **_):
    note(request.id)
"""
WAITING = """
from celery import signals

signals.before_task_publish.connect(lambda **_: None, weak=False)

@app.task(name="flaky", bind=True)
def flaky(self):
    try:
        raise OSError("first attempt")
    except OSError as error:
        raise self.retry(exc=error, countdown=3600)

@signals.task_retry.connect
def on_retry(request, **_):
    note(request.id)
"""


@pytest.mark.parametrize(("backend", "pool"), [("redis", "prefork"), ("database", "threads")])
def test_a_retry_does_not_overwrite_the_state_of_its_next_attempt(site, tmp_path, backend, pool):
    url = site.url if backend == "redis" else f"db+sqlite:///{tmp_path}/results.db"
    site.program.environment["CELERY_RESULT_BACKEND"] = url
    site.tasks(OVERTAKEN)
    app = site.app(result_backend=url)
    assert app.AsyncResult("creates the tables").state == "PENDING"
    site.worker("-c", "2", "-P", pool)
    for count, (divisor, state) in enumerate([(1, "SUCCESS"), (0, "FAILURE")], start=1):
        task_id = app.send_task("flaky", [divisor]).id
        site.notes(count)
        assert app.backend.get_task_meta(task_id, cache=False)["status"] == state


def test_a_retry_published_through_hooks_has_its_traceback(site):
    site.tasks(WAITING)
    result = site.app().send_task("flaky")
    site.worker()
    site.notes(1)
    assert (result.state, repr(result.info)) == ("RETRY", "OSError('first attempt')")
    cause, retry = result.traceback.split("During handling of the above exception")
    assert 'raise OSError("first attempt")' in cause
    assert "raise self.retry(exc=error, countdown=3600)" in retry
    assert retry.endswith("celery.exceptions.Retry: Retry in 3600s: OSError('first attempt')\n")
