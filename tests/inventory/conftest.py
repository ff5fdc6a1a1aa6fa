"""Each deployment has its own folder and an empty Redis server."""

import contextlib

import pytest
from tests import services
from tests.inventory.deployment import Deployment


@contextlib.contextmanager
def deployments(tmp_path_factory, require_server, *empty_servers):
    """A deployment takes one of these URLs, or else starts a server."""
    urls = list(empty_servers)
    require_server("redis-server")
    with contextlib.ExitStack() as stack:

        def deploy(code="", **settings):
            url = urls.pop() if urls else stack.enter_context(services.Redis()).url
            deployment = Deployment(tmp_path_factory.mktemp("project"), url)
            stack.callback(deployment.close)
            return deployment.write(code, **settings)

        yield deploy


@pytest.fixture
def deploy(tmp_path_factory, require_server, redis_url):
    """``deploy(code, **settings)`` makes a `Deployment` for one test."""
    with deployments(tmp_path_factory, require_server, redis_url) as deploy:
        yield deploy


@pytest.fixture(scope="module")
def deploy_for_module(tmp_path_factory, require_server):
    """Like `deploy`, for a module-scoped fixture whose worker many tests share."""
    with deployments(tmp_path_factory, require_server) as deploy:
        yield deploy
