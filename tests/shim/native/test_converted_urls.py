"""A converted app accepts the broker URLs that the ``celery`` package does."""

import pytest

from taskmq import ConfigError
from taskmq.base.warn_once import warned
from taskmq.compat import ConvertedApp
from taskmq.transports.amqp.options import parse as parse_amqp
from taskmq.transports.redis.options import parse

pytestmark = pytest.mark.unit
SENTINELS = "sentinel://one:1/2?{query};sentinel://two:2/2?{query}"


def store_url(broker, **options):
    given = {"master_name": "main", "state": "sqlite:///jobs.db", **options}
    return ConvertedApp(broker=broker, broker_transport_options=given).config.transport


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch):
    monkeypatch.delenv("CELERY_BROKER_URL", raising=False)
    warned.clear()


@pytest.mark.parametrize("form", ["redis://one/2?{query}", SENTINELS])
@pytest.mark.parametrize(
    ("query", "field", "value"),
    [
        ("credential_provider=shop.Tokens", "credential_provider", "shop.Tokens"),
        ("min_replicas=2", "min_replicas", 2),
        ("socket_timeout=9", "timeout", 9),
        ("client_name=web", "driver", {"client_name": "web"}),
        ("global_keyprefix=shop:", "key_prefix", "shop:"),
        ("ssl_ca_path=/etc/ssl", "tls", True),
    ],
)
def test_an_option_is_applied(form, query, field, value):
    options = parse(store_url(form.format(query=query), sentinel_kwargs={"password": "p"}))
    assert (getattr(options, field), options.db) == (value, 2)


@pytest.mark.parametrize(("broker", "read"), [("redis://one/0", parse), ("amqp://one", parse_amqp)])
@pytest.mark.parametrize("name", ["insist", "retry_on_timeout", "visibility_timeout"])
def test_an_option_without_effect_warns(broker, read, name, caplog):
    assert read(store_url(f"{broker}?{name}=1")) == read(store_url(broker))
    assert f"the option {name!r} has no effect" in caplog.text


def test_an_unknown_tls_option_or_login_method_is_refused():
    with pytest.raises(ConfigError, match="ssl_validate_ocsp"):
        parse(store_url("rediss://one/0?ssl_validate_ocsp=1"))
    with pytest.raises(ConfigError, match="login_method=EXTERNAL"):
        store_url("amqp://one?login_method=EXTERNAL")


def test_tls_to_the_sentinels_is_kept():
    login = {"ssl": True, "ssl_cert_reqs": None, "ssl_ca_certs": "ca.pem"}
    options = parse(store_url("sentinel://one:1", sentinel_kwargs=login))
    assert options.sentinel_driver == login | {"ssl_cert_reqs": "none"}


def test_rabbitmq_takes_tls_from_the_query():
    assert store_url("amqp://one?ssl=1&login_method=PLAIN").startswith("amqps://one?state=")


def test_a_failover_list_keeps_its_servers():
    options = parse(store_url("redis://one/0?timeout=9;redis://two/0", min_replicas=1))
    (second,) = options.alternates
    assert (second.addresses, second.timeout, second.min_replicas) == ((("two", 6379),), 9, 1)
