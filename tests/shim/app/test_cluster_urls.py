"""The URLs and settings of a Redis Cluster."""

from __future__ import annotations

import ssl

import pytest

from celery import Celery
from celery.exceptions import ImproperlyConfigured
from taskmq.base.urls import normalized
from taskmq.transports.redis.options import parse
from taskmq_celery.configuration.engine_config import native_config

NODES = (("one", 7000), ("two", 6379))


def store_of(url, **settings):
    app = Celery(broker=url, set_as_current=False)
    app.conf.update(settings)
    return parse(native_config(app.conf).transport)


def backend_of(url, **settings):
    app = Celery(broker="memory://", backend=url, set_as_current=False)
    app.conf.update(settings)
    return app.backend


@pytest.mark.parametrize(
    ("url", "tls"),
    [
        ("rediscluster://ann:p%23w@one:7000,two", False),
        ("rediscluster://ann:p%23w@one:7000/0;rediscluster://ann:p%23w@two/0", False),
        ("redis+cluster://ann:p%23w@one:7000,two/0?namespace=shop&timeout=3", False),
        ("redis://ann:p%23w@one:7000,two?cluster=1", False),
        ("rediss+cluster://ann:p%23w@one:7000,two", True),
        ("redisscluster://ann:p%23w@one:7000,two", True),
        ("rediscluster://ann:p%23w@one:7000,two?ssl_cert_reqs=required", True),
    ],
)
def test_the_native_api_the_broker_and_the_backend_read_one_url_alike(url, tls):
    for store in parse(normalized(url)), store_of(url):
        assert (store.cluster, store.addresses, store.tls) == (True, NODES, tls)
        assert (store.username, store.password) == ("ann", "p#w")
    backend = backend_of(url)
    params = backend.connparams
    assert tuple(backend._nodes) == NODES
    assert (params["username"], params["password"]) == ("ann", "p#w")
    assert params.get("ssl_cert_reqs") == (ssl.CERT_REQUIRED if tls else None)
    assert "p%23w" not in backend.as_uri()


def test_broker_settings_apply():
    store = store_of(
        ["rediscluster://one:7000", "rediscluster://two"],
        broker_use_ssl={"ssl_cert_reqs": ssl.CERT_OPTIONAL, "ssl_ca_certs": "/ca.pem"},
        broker_transport_options={"global_keyprefix": "shop:", "socket_timeout": 9},
    )
    assert (store.addresses, store.key_prefix, store.timeout) == (NODES, "shop:", 9)
    assert store.tls
    assert store.tls_options == {"ssl_cert_reqs": "optional", "ssl_ca_certs": "/ca.pem"}


def test_the_released_url_keeps_its_keys():
    options = {"global_keyprefix": "shop:"}
    store = store_of("redis://one?cluster=1&namespace=shop", broker_transport_options=options)
    assert store.key_prefix == ""


@pytest.mark.parametrize(("settings", "seconds"), [({}, 5), ({"redis_socket_timeout": 30}, 30)])
def test_the_backend_has_a_short_default_timeout(settings, seconds):
    assert backend_of("rediscluster://one", **settings).connparams["socket_timeout"] == seconds


def test_a_database_number_is_refused():
    with pytest.raises(ImproperlyConfigured, match="a cluster has database 0 only"):
        backend_of("rediscluster://one/1")
