"""TLS certificates and host names are checked unless the settings say otherwise."""

import socket
import ssl
from contextlib import closing
from functools import partial

import pytest
from kombu.exceptions import OperationalError
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store
from tests.services.sentinel import SERVICE_NAME, Sentinel
from tests.waiting import wait_for_success

from celery._bridge.control.doctor import examine
from taskmq import ConfigError
from taskmq.base.drivers.redis_tls import verified
from taskmq.errors import TransportUnavailable

pytestmark = pytest.mark.integration
OTHER_NAME = "127.0.0.2"
"""It reaches the test servers, and is not in their certificate."""
AT_ONCE = {"max_retries": 0}


@pytest.fixture(scope="module")
def secure():
    with services.Redis({"bind": f"127.0.0.1 -{OTHER_NAME}"}, tls=True) as server:
        yield server


def send(site, url, **settings):
    settings.setdefault("broker_transport_options", AT_ONCE)
    app = site.app(broker_url=url, result_backend=None, **settings)
    for _ in range(2):  # through kombu, and through the engine's connection
        app.send_task("mark", retry=False)
    return app


def test_a_self_signed_broker_is_refused_and_the_setting_named(site, secure):
    with pytest.raises(OperationalError, match=r"CERTIFICATE_VERIFY_FAILED.*set ssl_ca_certs"):
        send(site, secure.url)
    found = examine(site.app(broker_url=secure.url))
    assert {"differs", "error"} <= {each.level for each in found if "ssl_ca_certs" in each.text}


def test_a_failover_url_is_checked_too(site, secure):
    connection = site.app(broker_url=f"redis://127.0.0.1:1;{secure.url}").connection_for_write()
    connection.clone().switch(secure.url)
    connection.switch(secure.url)
    assert connection.ssl == {"ssl_cert_reqs": "required", "ssl_check_hostname": True}


def test_a_trusted_broker_needs_no_setting(site, secure, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(secure.certificate))
    secure.cli("FLUSHALL")
    send(site, secure.url)
    assert secure.cli("LLEN", "celery") == "2"


@pytest.mark.parametrize("none", [ssl.CERT_NONE, None, "none"])
def test_the_check_can_be_turned_off(site, secure, none):
    app = send(site, secure.url, broker_use_ssl={"ssl_cert_reqs": none})
    assert not verified({"ssl_cert_reqs": none})["ssl_check_hostname"]
    assert app.connection_for_write().ssl["ssl_cert_reqs"] == none


def test_a_misspelt_requirement_is_refused(site, secure):
    with pytest.raises(ConfigError, match="ssl_cert_reqs must be required, optional or none"):
        site.app(broker_url=f"{secure.url}?ssl_cert_reqs=requierd").connection_for_write()


def test_the_host_name_is_checked(site, secure):
    url = f"rediss://{OTHER_NAME}:{secure.port}/0?ssl_ca_certs={secure.certificate}"
    with pytest.raises(OperationalError, match="mismatch"):
        send(site, url)
    backend = site.app(result_backend=f"{url}&ssl_cert_reqs=required").backend
    with pytest.raises(Exception, match=r"mismatch.*redis_backend_use_ssl"):
        backend.client.ping()
    with closing(open_store(url)) as store, pytest.raises(TransportUnavailable, match="mismatch"):
        store.enqueue([job()])
    send(site, f"{url}&ssl_check_hostname=0")


def test_sentinel_ssl_reaches_the_sentinels_of_broker_and_backend(site, server, start_service):
    sentinel = start_service(Sentinel, None, server, 600, tls=True)
    url = f"sentinel://127.0.0.1:{sentinel.port}/0?sentinel_ssl=1"
    options = {"master_name": SERVICE_NAME, **AT_ONCE}
    with pytest.raises(OperationalError, match="set sentinel_ssl_ca_certs"):
        send(site, url, broker_transport_options=options)
    url += f"&sentinel_ssl_ca_certs={sentinel.certificate}"
    send(site, url, broker_transport_options=options)
    app = site.app(result_backend=url, result_backend_transport_options=options)
    assert app.backend.client.llen("celery") == 2


@pytest.mark.extended
def test_rabbitmq_is_checked_for_each_host_of_a_list(site, secure, start_service):
    port = services.free_port()
    options = {
        "listeners.ssl.1": f"127.0.0.1:{port}",
        "listeners.ssl.2": f"{OTHER_NAME}:{port}",
        "ssl_options.certfile": str(secure.certificate),
        "ssl_options.keyfile": str(secure.folder / "key.pem"),
    }
    start_service(services.RabbitMQ, options)
    for host in ("127.0.0.1", OTHER_NAME):
        wait_for_success(partial(socket.create_connection, (host, port)), OSError, host).close()
    good, other = (f"amqps://guest:guest@{host}:{port}//" for host in ("localhost", OTHER_NAME))
    trusted = {"ca_certs": str(secure.certificate)}

    def connect_by(is_pooled, url, use_ssl):
        app = site.app(broker_url=url, broker_use_ssl=use_ssl)
        with app.connection_or_acquire(pool=is_pooled) as connection:
            return connection.ensure_connection(max_retries=1, interval_start=0).hostname

    for connect in (partial(connect_by, False), partial(connect_by, True)):
        for use_ssl in (False, True):
            with pytest.raises(OperationalError, match=r"VERIFY_FAILED.*broker_use_ssl=.'ca_certs"):
                connect(good, use_ssl)
        with pytest.raises(OperationalError, match="mismatch"):
            connect(other, trusted)
        assert connect(f"{other};{good}", trusted) == "localhost"
        assert connect(other, {**trusted, "server_hostname": "localhost"}) == OTHER_NAME
        assert connect(other, {"cert_reqs": ssl.CERT_NONE}) == OTHER_NAME
