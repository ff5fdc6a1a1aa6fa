from contextlib import ExitStack

import pytest

from taskmq import App, Config
from taskmq.plugins import open_transport


@pytest.fixture
def store():
    """Tests parametrize it."""
    return "sqlite"


@pytest.fixture
def url(request, store, tmp_path):
    if store == "memory":
        return open_transport("memory://")
    if store == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    return request.getfixturevalue(f"{store}_url")


@pytest.fixture
def app_with(url):
    """Makes apps that share one store, from their keys."""
    with ExitStack() as stack:

        def make(*keys, clock=None, **settings):
            config = Config(**{"transport": url, **settings}, encryption_keys=keys)
            app = stack.enter_context(App(config, clock=clock))
            app.task(name="echo")(lambda value: value)
            return app

        yield make
