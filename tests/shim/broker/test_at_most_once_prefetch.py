"""A task with ``acks_late=False`` is not prefetched, and other tasks are."""

import pytest
from tests.waiting import wait_for

TASKS = """
from celery.signals import task_received

@app.task(name="charge", acks_late=False)
def charge(): note("charge")

@app.task(name="die", acks_late=False)
def die(): os.kill(os.getpid(), signal.SIGKILL)

@task_received.connect
def note_arrival(request, **_):
    if request.name == "note":
        note("received")
"""


@pytest.mark.parametrize("site", ["rabbit", "sqlite", "with_lua", "no_lua"], indirect=True)
def test_a_crash_amid_short_tasks_loses_no_waiting_task(site):
    site.configure("worker_prefetch_multiplier=50", code=TASKS)
    for name, count in (("note", 40), ("die", 1), ("charge", 10)):
        for _ in range(count):
            site.send(name, *["short"] * (name == "note"))
    assert site.program.worker("-P", "solo", "--without-mingle").exit_code() == -9
    site.worker("-P", "solo")
    wait_for(lambda: site.notes().count("charge") == 10)
    assert "received received" in " ".join(site.notes())
