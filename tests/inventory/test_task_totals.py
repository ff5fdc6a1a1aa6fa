"""``stats()["total"]`` counts each run once, from the moment at which it starts."""

import pytest

CODE = """
    def total():
        return app.control.inspect(["w@test"], timeout=60).stats()["w@test"]["total"]

    @app.task(name="counted")
    def counted():
        from celery.worker import state
        return [state.total_count["counted"], state.all_total_count[0]]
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
