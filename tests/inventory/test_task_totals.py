"""A worker's totals count each run once, from its start, and it remembers each success."""

import pytest
from tests.inventory.monitor import Monitor
from tests.waiting import wait_for

CODE = """
    def total():
        return app.control.inspect(["w@test"], timeout=60).stats()["w@test"]["total"]

    @app.task(name="counted")
    def counted():
        from celery.worker import state
        return [state.total_count["counted"], state.all_total_count[0]]

    @app.task(name="overtaken", bind=True)
    def overtaken(self):
        if not self.request.retries:
            self.signature_from_request(retries=1).apply_async()
            wait_at("gate")
            raise exceptions.Ignore

    @app.task(name="has_succeeded")
    def has_succeeded(task_id):
        from celery.worker import state
        return task_id in state.successful_requests
"""
ROUNDS = 30


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_a_task_is_counted_when_its_caller_has_the_result(deploy, pool):
    site = deploy(CODE)
    site.worker("-P", pool)
    totals = site.client(f"[echo.delay(1).get(60) and total() for _ in range({ROUNDS})]")
    assert totals == [{"echo": count} for count in range(1, ROUNDS + 1)]


@pytest.mark.parametrize("pool", ["threads", "solo"])
def test_a_running_task_finds_itself_counted(deploy, pool):
    site = deploy(CODE)
    site.worker("-P", pool)
    assert site.client("[counted.delay().get(60) for _ in range(2)]") == [[1, 1], [2, 2]]


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_tasks_that_never_start_are_not_counted(deploy, pool):
    site = deploy(CODE)
    site.worker("-P", pool)
    site.client("app.send_task('unknown'); echo.apply_async(expires=-60); block.delay(); None")
    site.notes("gate", 1)
    assert site.client("total()") == {"block": 1}


def test_a_success_is_remembered_while_an_earlier_run_of_its_task_goes_on(deploy):
    site = deploy(CODE)
    site.worker("-P", "threads", "-c", "2")
    site.client("overtaken.apply_async(task_id='one').get(60)")
    wait_for(lambda: site.client("has_succeeded.delay('one').get(60)"))


def test_a_heartbeat_counts_the_running_task(deploy):
    site = deploy(CODE)
    monitor = Monitor(site)
    site.worker("--heartbeat-interval", "1")
    site.client("block.delay().id")
    assert monitor.wait_for("worker-heartbeat", active=1)["processed"] == 1
