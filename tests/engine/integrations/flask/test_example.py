"""examples/flask, as its README runs it."""

import pytest
from tests.engine.integrations.wsgi_examples import WsgiExample


@pytest.mark.parametrize(
    ("store", "pool"),
    [pytest.param("sqlite", "threads", marks=pytest.mark.extended), ("redis", "processes")],
)
def test_the_example_reports_progress_and_result(tmp_path, monkeypatch, request, store, pool):
    if store == "redis":
        monkeypatch.setenv("FLASK_TASKMQ_TRANSPORT", request.getfixturevalue("redis_url"))
    worker = ["-m", "flask", "--app", "reports", "taskmq", "worker", "--pool", pool]
    WsgiExample("flask", tmp_path).check_report("reports:create_app()", worker)
