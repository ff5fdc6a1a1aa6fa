"""Each new connection logs in with what the URL's ``credential_provider`` returns."""

import asyncio
import threading
from contextlib import closing
from itertools import count
from types import SimpleNamespace

import pytest
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.base.deadlines import within
from taskmq.errors import ConfigError, TransportUnavailable
from taskmq.testing import worker_for
from taskmq.transports._credentials import credentials_for

pytestmark = pytest.mark.integration
ADMIN = "admin"
source = SimpleNamespace(get=None)


class Tokens:
    def get_credentials(self):
        return source.get()


@pytest.fixture(autouse=True)
def _no_call_across_tests():
    credentials_for.cache_clear()


@pytest.fixture
def login(start_service, monkeypatch):
    """``rotate`` deletes the previous user, which closes its connections."""
    server, numbers = start_service(services.Redis, password=ADMIN), count()
    url = f"redis://127.0.0.1:{server.port}/0?credential_provider={__name__}.Tokens"
    made = SimpleNamespace(url=url, server=server, user="none")

    def rotate():
        previous, user = made.user, f"token{next(numbers)}"
        server.cli("ACL", "SETUSER", user, "on", ">secret", "~*", "&*", "+@all")
        made.user = user
        server.cli("ACL", "DELUSER", previous)

    made.rotate = rotate
    rotate()
    monkeypatch.setattr(source, "get", lambda: (made.user, "secret"))
    return made


def test_jobs_run_after_each_token_has_expired(login):
    app = App(Config(transport=login.url))
    double = app.task(name="double")(lambda number: 2 * number)

    async def submit_many():
        return [await double.adelay(number) for number in range(12)]

    with closing(app), worker_for(app) as worker:
        first = double.delay(1)
        login.rotate()
        last = asyncio.run(submit_many())[-1]
        login.rotate()
        worker.run_until_idle()
        assert [first.get(PATIENCE), last.get(PATIENCE)] == [2, 22]


def test_a_refused_token_is_an_outage(login, monkeypatch):
    monkeypatch.setattr(source, "get", lambda: (login.user, "expired"))
    refusal = pytest.raises(TransportUnavailable, match=r"refused the login of .*Tokens")
    with closing(open_store(login.url)) as store, refusal:
        store.enqueue([job()])


def test_a_provider_that_raises_is_an_outage(login, monkeypatch):
    with closing(open_store(login.url)) as store, closing(store.listen(jobs=["a"])):
        with monkeypatch.context() as patch:
            patch.setattr(source, "get", lambda: {}["role"])
            login.rotate()
            with pytest.raises(TransportUnavailable, match=r"Tokens failed: KeyError"):
                store.enqueue([job()])
        assert store.enqueue([job()])[0].created
        wait_for(lambda: "job:a" in login.server.cli("PUBSUB", "CHANNELS"))


def test_a_provider_that_hangs_meets_the_deadline(login, monkeypatch):
    answered, get = threading.Event(), source.get
    monkeypatch.setattr(source, "get", lambda: answered.wait() and get())
    with closing(open_store(login.url)) as store:
        with within(0.3), pytest.raises(TransportUnavailable, match="did not return"):
            store.enqueue([job()])
        answered.set()
        assert store.enqueue([job()])[0].created


def test_a_wrong_name_is_refused():
    with pytest.raises(ConfigError, match=r"cannot import credential_provider 'no\.Such'"):
        open_store("redis://127.0.0.1:1/0?credential_provider=no.Such")
