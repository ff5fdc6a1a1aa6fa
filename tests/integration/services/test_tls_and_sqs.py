"""The TLS mode of the Redis service, and the SQS service."""

import kombu
import pytest
import redis
from tests import services


def test_redis_with_tls_serves_only_encrypted_connections(start_service):
    server = start_service(services.Redis, tls=True)
    server.cli("set", "key", "value")
    with redis.Redis.from_url(server.url, ssl_ca_certs=str(server.certificate)) as client:
        assert client.get("key") == b"value"
    plain = redis.Redis.from_url(server.url.replace("rediss:", "redis:"))
    with plain, pytest.raises(redis.ConnectionError):
        plain.ping()


def test_moto_carries_a_kombu_message(start_service, monkeypatch):
    moto = start_service(services.Moto)
    for name, value in moto.client_environment.items():
        monkeypatch.setenv(name, value)
    connection = kombu.Connection(moto.url, transport_options=moto.transport_options)
    with connection, connection.SimpleQueue("orders") as queue:
        queue.put({"order": 7})
        message = queue.get(timeout=30)
        message.ack()
    assert message.payload == {"order": 7}
