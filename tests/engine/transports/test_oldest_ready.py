"""A queue's longest wait, when its first job is not its oldest."""

from taskmq import App, Config
from taskmq.testing import FakeClock, worker_for


def test_a_job_that_is_moved_ahead_of_fair_turns_does_not_hide_them(each_store):
    with App(Config(transport=each_store), clock=FakeClock()) as app:
        task, oldest = app.task(name="fail")(lambda: 1 / 0), app._runtime.clock.now()
        app.pause("fair")
        task.call().options(queue="fair", fair_key="tenant").submit()
        app._runtime.clock.advance(1)
        moved = task.delay()
        with worker_for(app) as worker:
            worker.run_until_idle()
        app.dead_letters.replay(moved.id, queue="fair")
        assert app.transport.stats(["fair"])[0].oldest_ready_at == oldest
