import threading
from contextlib import ExitStack, contextmanager

import pytest
import redis

from taskmq import App, Config
from taskmq.streams import Streams
from taskmq.worker import Worker


@pytest.fixture
def client(redis_url):
    """Plain redis-py, as another system would use it."""
    with redis.Redis.from_url(redis_url, protocol=2) as opened:
        yield opened


@pytest.fixture
def make_app(redis_url):
    """Build an app and its streams. Each app stands for one process."""
    with ExitStack() as stack:

        def make(transport=redis_url, url=None, clock=None, **settings):
            app = stack.enter_context(App(Config(transport=transport, **settings), clock=clock))
            streams = Streams(app, url)
            stack.callback(streams.close)
            return app, streams

        yield make


@pytest.fixture
def running():
    """Run a worker in a thread for the duration of a block."""

    @contextmanager
    def run(app, **settings):
        worker = Worker(app, config=app.config.replace(**{"pool": "threads", **settings}))
        thread = threading.Thread(target=worker.run)
        thread.start()
        try:
            yield worker
        finally:
            worker.stop(within=5)
            thread.join()

    return run
