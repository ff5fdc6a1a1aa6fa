"""The options of ``taskmq web``, and ``taskmq ping``."""

import socket
import subprocess
import sys

import httpx
import pytest

from taskmq import App, Config, ConfigError
from taskmq.cli.main import main
from taskmq.cli.parser import build_parser
from taskmq.cli.web_settings import WebSettings, web_settings
from taskmq.records import WorkerRecord

FLOWER = "--flower-defaults"
EVERY_INTERFACE = "0.0.0.0"  # noqa: S104  # nothing listens


@pytest.fixture
def settings(monkeypatch):
    def resolve(options, **variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        return web_settings(build_parser().parse_args(["web", *options.split()]))

    return resolve


def test_flowers_variables_apply_only_with_its_defaults(settings):
    variables = {"FLOWER_PORT": "81", "FLOWER_URL_PREFIX": "ui/", "FLOWER_BASIC_AUTH": "a:b:c,d:e"}
    assert settings("", **variables) == WebSettings("127.0.0.1", 8555, "", None)
    assert settings(FLOWER) == WebSettings(EVERY_INTERFACE, 81, "/ui", {"a": "b:c", "d": "e"})
    given = f"{FLOWER} --host ::1 --port 0 --url-prefix /x --basic-auth f:g"
    assert settings(given) == WebSettings("::1", 0, "/x", {"f": "g"})


def test_without_authentication_flowers_defaults_stay_on_loopback(settings, capsys):
    assert settings(f"{FLOWER} --host {EVERY_INTERFACE}") == WebSettings(
        "127.0.0.1", 5555, "", None
    )
    assert "set TASKMQ_WEB_PASSWORD" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "variables", "error"),
    [
        ("--basic-auth :", {}, "USER:PASSWORD"),
        ("--basic-auth=", {}, "USER:PASSWORD"),
        ("--basic-auth a:b,c", {}, "USER:PASSWORD"),
        (FLOWER, {"FLOWER_AUTH": ".*@example.org"}, "FLOWER_AUTH is set"),
        (FLOWER, {"FLOWER_PORT": "tcp://web:80"}, "FLOWER_PORT: expected a port"),
    ],
)
def test_a_setting_that_cannot_apply_is_refused(settings, options, variables, error):
    with pytest.raises(ConfigError, match=error):
        settings(options, **variables)


def test_users_sign_in_below_a_prefix():
    options = "web --transport memory:// --port 0 --url-prefix jobs --basic-auth ann:one,bob:two"
    command = [sys.executable, "-m", "taskmq", *options.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = server.stdout.readline().split()[1]
            with httpx.Client(base_url=url, trust_env=False, timeout=60) as client:
                assert client.get("healthcheck").text == "OK"
                for refused in (None, ("ann", "two"), ("eve", "one"), ("eve", "")):
                    assert client.get("", auth=refused).status_code == 401
                assert 'href="/jobs/queues"' in client.get("", auth=("bob", "two")).text
                for path in ("static/dashboard.js", "api/jobs", "jobs"):
                    assert client.get(path, auth=("ann", "one")).status_code == 200
        finally:
            server.terminate()


@pytest.mark.parametrize(
    ("host", "age", "codes"),
    [(socket.gethostname(), 0, [0, 0]), ("elsewhere", 0, [0, 1]), ("elsewhere", 3600, [1, 1])],
)
def test_ping_succeeds_only_with_a_live_worker(tmp_path, capsys, host, age, codes):
    url = f"sqlite:///{tmp_path}/jobs.db"
    with App(Config(transport=url)) as app:
        at = app._runtime.clock.now() - age
        record = WorkerRecord(
            id="w1",
            queues=("default",),
            pool="threads",
            concurrency=1,
            started_at=at,
            heartbeat_at=at,
            heartbeat_interval=5,
            host=host,
        )
        app.transport.register(record)
    ping = ["ping", "--transport", url, "--timeout", "0.01"]
    assert [main(ping), main([*ping, "--local"])] == codes
    assert capsys.readouterr().out == "w1: OK, pong\n" * codes.count(0)
