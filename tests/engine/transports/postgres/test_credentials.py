"""Short-lived passwords: ``credential_provider``, and libpq's ``passfile``."""

import asyncio
import os
import threading
import uuid
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.errors import ConfigError, TransportUnavailable
from taskmq.transports import _credentials as credentials
from taskmq.transports.postgres.options import parse
from taskmq.transports.postgres.schema import migrate_schema

PROVIDER = f"credential_provider={__name__}.Tokens"
source = SimpleNamespace(get=None)


class Tokens:
    def __init__(self):
        self.pid = os.getpid()

    def get_credentials(self):
        assert self.pid == os.getpid()
        return source.get()


@pytest.fixture(autouse=True)
def _no_call_across_tests():
    credentials.credentials_for.cache_clear()


@pytest.fixture(scope="module")
def server(require_server):
    require_server(services.Postgres.program)
    with services.Postgres() as made:
        made.query("CREATE ROLE app LOGIN SUPERUSER")
        rules = made.data / "pg_hba.conf"
        rules.write_text("host all app all scram-sha-256\n" + rules.read_text())
        yield made.restart()


@pytest.fixture
def login(server, monkeypatch):
    """``rotate`` ends the user's sessions, and makes its password invalid."""
    made = SimpleNamespace(url=f"postgresql://app@127.0.0.1:{server.port}/postgres")

    def rotate():
        made.password = f"{uuid.uuid4()} '&=\\"
        server.query(f"ALTER ROLE app PASSWORD $${made.password}$$")
        server.query(
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'"
        )

    made.rotate = rotate
    rotate()
    monkeypatch.setattr(source, "get", lambda: (made.password,))
    return made


def app_on(url):
    app = App(Config(transport=url))
    return closing(app), app.task(name="nothing")(lambda: None)


def test_each_kind_of_connection_gets_the_current_password(server, login):
    url = f"{login.url}?{PROVIDER}"
    assert migrate_schema(parse(url))[1]
    context, task = app_on(url)
    listening = (
        "SELECT 1 FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory'"
    )
    with context as app:
        job = task.delay()
        with closing(app.transport.listen(jobs=[job.id])):
            login.rotate()
            assert app.transport.get([task.delay().id])[0]
            wait_for(lambda: server.query(listening), "the listening connection")
        login.rotate()
        assert app.transport.get([asyncio.run(task.adelay()).id])[0]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_has_its_own_provider(login):
    context, task = app_on(f"{login.url}?{PROVIDER}")
    with context:
        task.delay()
        login.rotate()
        if not (pid := os.fork()):
            status = 1
            try:
                task.delay()
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(pid, 0)[1] == 0


def test_a_worker_goes_on_after_its_password_has_expired(login, launcher):
    launcher.write(
        """
        import pathlib
        from taskmq import App, Config

        class Tokens:
            def get_credentials(self):
                return "app", pathlib.Path("token").read_text()

        app = App(Config.from_env())

        @app.task(name="nothing")
        def nothing():
            return app.queue_length("other") + 7
        """
    )
    url = login.url.replace("app@", "") + "?schema=own&credential_provider=proj.Tokens"
    token = launcher.folder / "token"
    token.write_text(login.password)
    command = "-m", "taskmq", "worker", "-A", "proj", "-P", "processes", "-c", "1"
    worker = launcher.python(*command, env={"TASKMQ_TRANSPORT": url})
    worker.wait_for(" ready: ")
    login.rotate()
    token.write_text(login.password)
    context, task = app_on(f"{login.url}?schema=own&{PROVIDER}")
    with context:
        assert task.delay().get(PATIENCE) == 7
    assert worker.stop() == 0


def test_libpq_reads_the_password_file_for_each_connection(login, tmp_path):
    file = tmp_path / "pgpass"
    file.touch(0o600)
    context, task = app_on(f"{login.url}?passfile={file}")
    with context as app:
        for _ in range(2):
            login.rotate()
            file.write_text(f"*:*:*:app:{login.password}\\\n")
            assert app.transport.get([task.delay().id])[0]


@pytest.mark.parametrize(
    ("get", "message"),
    [
        (lambda: 1 / 0, "Tokens failed: ZeroDivisionError: division by zero"),
        (lambda: "secret", r"must return \(password,\) or \(user, password\)"),
        (lambda: ("secret",), "password authentication failed"),
    ],
)
def test_a_failure_is_an_outage_that_ends_when_the_provider_works(login, get, message):
    working, source.get = source.get, get
    context, task = app_on(f"{login.url}?{PROVIDER}")
    with context as app:
        with pytest.raises(TransportUnavailable, match=message) as raised:
            task.delay()
        assert "secret" not in str(raised.value)
        source.get = working
        assert app.transport.get([task.delay().id])[0]


def test_a_provider_that_hangs_is_called_once_and_then_abandoned(login, monkeypatch):
    calls, release, working = [], threading.Event(), source.get
    source.get = lambda: calls.append(1) or release.wait(PATIENCE)
    options = parse(f"{login.url}?timeout=0.1&{PROVIDER}")
    for _ in range(3):
        with pytest.raises(TransportUnavailable, match=r"Tokens did not return within 0\.1 s"):
            migrate_schema(options, check_only=True)
    assert wait_for(lambda: calls) == [1]
    source.get = working
    monkeypatch.setattr(credentials, "ABANDON_AFTER", 0)
    assert options.credentials.get(PATIENCE) == {"password": login.password}
    release.set()


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("missing.Tokens", "cannot import credential_provider 'missing.Tokens'"),
        ("", "cannot import credential_provider ''"),
        ("os.getcwd", r"must be a class with a method get_credentials\(\)"),
    ],
)
def test_a_wrong_name_is_refused(path, message):
    with pytest.raises(ConfigError, match=message):
        parse(f"postgresql://app@db/jobs?credential_provider={path}")


def test_a_lease_helper_gets_the_provider():
    options = parse(f"postgresql://app@127.0.0.1:1/postgres?{PROVIDER}")
    sent = msgspec.json.decode(msgspec.json.encode(options), type=type(options))
    assert sent.credentials is options.credentials is not None
