"""Fixtures for tests that look at a dashboard on every store."""

from contextlib import ExitStack, closing

import pytest
from starlette.testclient import TestClient

from taskmq import App, Config
from taskmq.web import create_app


@pytest.fixture(params=["sqlite", "redis", "redis_without_lua", "postgres"])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture
def stack():
    with ExitStack() as made:
        yield made


@pytest.fixture
def make_app(stack):
    return lambda url, **settings: stack.enter_context(
        closing(App(Config(transport=url, **settings)))
    )


@pytest.fixture
def dashboard(stack):
    return lambda app, **options: stack.enter_context(
        TestClient(create_app(app, **options), "http://localhost", client=("127.0.0.1", 1))
    )
