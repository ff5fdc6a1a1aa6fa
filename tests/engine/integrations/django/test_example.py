"""examples/django, as its README runs it."""

import pytest
from tests.engine.integrations.wsgi_examples import WsgiExample


@pytest.mark.parametrize(("store", "pool"), [("sqlite", "threads"), ("redis", "processes")])
def test_the_example_reports_progress_and_result(tmp_path, monkeypatch, request, store, pool):
    if store == "redis":
        monkeypatch.setenv("JOBS_URL", request.getfixturevalue("redis_url"))
    example = WsgiExample("django", tmp_path)
    example.run("manage.py", "migrate")
    example.check_report("mysite.wsgi", ["manage.py", "taskmq", "worker", "--pool", pool])
