"""How the ``redis_*`` settings change the connections of the Redis result backend."""

import re
import socket

import pytest
from tests import services
from tests.inventory.deployment import ClientError
from tests.waiting import wait_for_success

SECOND_HOST = "127.0.0.2"
USERS = ["user ann on >pw ~* &* +@all"]
CREDENTIALS = """
    import redis

    class Credentials(redis.CredentialProvider):
        def get_credentials(self):
            return "ann", "pw"
"""


@pytest.mark.parametrize(
    "login",
    [
        pytest.param(
            {"redis_username": "ann", "redis_password": "pw"},
            marks=pytest.mark.shows("setting:redis_username", "setting:redis_password"),
            id="password",
        ),
        pytest.param(
            {"redis_backend_credential_provider": "proj:Credentials"},
            marks=pytest.mark.shows("setting:redis_backend_credential_provider"),
            id="provider",
        ),
    ],
)
@pytest.mark.shows("setting:redis_host", "setting:redis_port", "setting:redis_db")
@pytest.mark.shows("setting:redis_backend_use_ssl", "setting:redis_client_name")
def test_separate_settings_describe_the_server(deploy, start_service, login):
    bind = {"bind": f"127.0.0.1 {SECOND_HOST}"}
    server = start_service(services.Redis, bind, tls=True, users=USERS)
    site = deploy(
        CREDENTIALS,
        result_backend="redis",
        redis_host=SECOND_HOST,
        redis_port=server.port,
        redis_db=3,
        redis_client_name="shop",
        redis_backend_use_ssl={
            "ssl_cert_reqs": "required",
            "ssl_ca_certs": str(server.certificate),
            "ssl_check_hostname": False,
        },
        **login,
    )
    site.worker()
    assert site.client("echo.apply_async((41,), task_id='one').get(60)") == 41
    assert server.cli("-n", 3, "EXISTS", "celery-task-meta-one") == "1"
    pattern = r"laddr=(\S+):.* name=(\w*) .* user=(\w+)"
    clients = set(re.findall(pattern, server.cli("CLIENT", "LIST")))
    assert clients == {(SECOND_HOST, "shop", "ann"), ("127.0.0.1", "", "default")}


@pytest.fixture(scope="module")
def site(deploy_for_module):
    return deploy_for_module("""
        def backend_with(url, **settings):
            other = Celery(broker=app.conf.broker_url, backend=url, set_as_current=False)
            other.conf.update(settings)
            return other.backend
    """)


@pytest.fixture
def proxy(start_service):
    return start_service(services.Proxy, start_service(services.Redis))


def connect(site, url, **settings):
    site.client(f"backend = backend_with({url!r}, **{settings!r}); backend.get_state('one')")


def connect_with_short_timeout(site, url, **settings):
    """A busy server can exceed the timeout too."""
    wait_for_success(
        lambda: connect(site, url, redis_socket_timeout=0.5, **settings), ClientError, "a reply"
    )


@pytest.mark.shows("setting:redis_socket_timeout")
def test_a_read_from_a_slow_server_times_out(site, proxy):
    connect_with_short_timeout(site, proxy.url)
    proxy.delay(0.5)
    with pytest.raises(ClientError, match="TimeoutError: Timeout reading"):
        site.client("backend.get_state('one')")


@pytest.mark.shows("setting:redis_retry_on_timeout")
def test_a_command_that_timed_out_is_repeated_on_request(site, proxy):
    connect_with_short_timeout(site, proxy.url, redis_retry_on_timeout=True)
    proxy.strand()
    assert site.client("backend.client.ping()")
    connect_with_short_timeout(site, proxy.url)
    proxy.strand()
    with pytest.raises(ClientError, match="TimeoutError"):
        site.client("backend.client.ping()")


@pytest.mark.shows("setting:redis_socket_connect_timeout")
def test_connecting_to_a_server_with_a_full_backlog_times_out(site):
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server:
        address = server.getsockname()
        url = f"redis://127.0.0.1:{address[1]}"
        with socket.create_connection(address), pytest.raises(ClientError, match="Timeout conn"):
            connect(site, url, redis_socket_connect_timeout=0.1, redis_socket_timeout=600)
    in_use = "backend.client.connection_pool.make_connection().socket_connect_timeout"
    assert site.client(in_use) == 0.1


@pytest.mark.shows("setting:redis_socket_keepalive")
def test_keepalive_is_set_on_the_socket(site, proxy):
    site.client("""
        import functools, redis, socket
        from unittest import mock

        # redis-py 8 turns keepalive on by default; earlier versions do not.
        init = functools.partialmethod(redis.Connection.__init__, socket_keepalive=False)

        def has_keepalive(url, **settings):
            with mock.patch.object(redis.Connection, "__init__", init):
                connection = backend_with(url, **settings).client.connection_pool.get_connection()
            return connection._sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    """)
    assert site.client(f"has_keepalive({proxy.url!r}, redis_socket_keepalive=True)")
    assert not site.client(f"has_keepalive({proxy.url!r})")


@pytest.mark.shows("setting:redis_backend_health_check_interval")
def test_an_idle_connection_is_tested_before_use(site, proxy):
    connect(site, proxy.url, redis_backend_health_check_interval=0.01)
    proxy.server.cli("CONFIG", "RESETSTAT")
    site.client("time.sleep(0.02); backend.get_state('one')")
    assert "cmdstat_ping:" in proxy.server.cli("INFO", "commandstats")


@pytest.mark.shows("setting:redis_max_connections")
def test_the_pool_refuses_connections_beyond_the_limit(site, proxy):
    connect(site, proxy.url, redis_max_connections=2)
    site.client("held = [backend.client.connection_pool.get_connection() for _ in range(2)]")
    with pytest.raises(ClientError, match="Too many connections"):
        site.client("backend.get_state('one')")
