"""Bootsteps and control commands steer consumption through ``task_consumer`` and ``qos``."""

import pytest
from tests.waiting import wait_for

STEPS = """
from celery import bootsteps
from celery.worker.control import control_command

class Limit(bootsteps.StartStopStep):
    requires = ("celery.worker.consumer.tasks:Tasks",)

    def start(self, c):
        c.qos.set(3)

app.steps["consumer"].add(Limit)

@control_command()
def steer(state, method):
    tasks = state.consumer.task_consumer
    getattr(tasks, method)()
    names = [queue.name for queue in tasks.queues]
    return [names, tasks.consuming_from("celery"), state.consumer.qos.value]
"""


@pytest.mark.parametrize("lua", ["on", "off"])
def test_a_consumer_can_pause_resume_and_change_its_prefetch_limit(redis_url, deploy, lua):
    site = deploy(redis_url, lua=lua)
    site.configure(code=STEPS)
    worker = site.worker("-P", "threads")

    def steer(method):
        options = {"arguments": {"method": method}, "reply": True, "limit": 1, "timeout": 60}
        (reply,) = site.app.control.broadcast("steer", **options)
        return next(iter(reply.values()))

    assert steer("cancel") == [["celery"], False, 3]
    for _ in range(5):
        site.send("block", "held")
    assert steer("cancel") == [["celery"], False, 3]
    assert site.notes() == []
    assert steer("consume") == [["celery"], True, 3]
    site.notes(1)
    if lua == "off":
        wait_for(lambda: site.depth() == 2)
    assert ("consumer.qos has no effect" in worker.output) == (lua == "on")
    site.unblock()
    site.notes(10)
