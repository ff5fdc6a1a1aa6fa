"""Convert Celery's broker URLs to the engine's."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode
from weakref import WeakValueDictionary

from taskmq import ConfigError
from taskmq.base.celery.urls import redis_address, sentinel_url
from taskmq.base.drivers.redis_tls import tls_value
from taskmq.base.urls import CLUSTER_SCHEMES, normalized, without_passwords
from taskmq_celery.wire.mode import DATABASE_SCHEMES, first_url

from .cluster_urls import is_cluster, split_nodes

__all__ = [
    "BROKERS",
    "CONNECTED_APPS",
    "UnsupportedBroker",
    "broker_url",
    "carries_control",
    "connection_url",
    "masked",
    "store_connection",
    "tls_from_url",
]

STORES = {
    "memory": "memory",
    "sqlite": "sqlite",
    "sqla+sqlite": "sqlite",
    "redis": "redis",
    "rediss": "rediss",
    "redis+sentinel": "redis+sentinel",
    "rediss+sentinel": "rediss+sentinel",
    "unix": "unix",
    "redis+socket": "unix",
    "postgresql": "postgresql",
    "postgres": "postgresql",
    "sqla+postgresql": "postgresql",
    "sqla+postgresql+psycopg": "postgresql",
    "sqla+postgresql+psycopg2": "postgresql",
}
"""Schemes of broker URLs, and the engine's scheme for each."""

BROKERS = {"amqp": "amqp", "pyamqp": "amqp", "librabbitmq": "amqp", "amqps": "amqps"}
"""Brokers that only deliver. Their jobs are stored elsewhere (``?state=sqlite:///…``)."""


class UnsupportedBroker(ConfigError):
    """The engine does not support the broker URL's scheme."""


def broker_url(url: str | None, options: Mapping[str, Any] | None = None) -> str:
    """The engine's URL for a broker URL. Raises `UnsupportedBroker`.

    ``options`` is ``broker_transport_options``, which may give Sentinel's ``master_name`` and
    RabbitMQ's job store (``state``). Several RabbitMQ URLs (a list, or separated by ``;``) are
    failover candidates; for other brokers only the first is used.
    """
    url = url or "amqp://"
    if isinstance(url, (list, tuple)):
        url = ";".join(url)
    options = options or {}
    if url.startswith("sentinel://"):
        return _sentinels(url, options)
    if url.partition(":")[0] in CLUSTER_SCHEMES:
        scheme, _, rest = normalized(url).partition("://")
        return f"{scheme}://{redis_address(rest)}"
    url, *others = url.split(";")
    scheme, separator, rest = url.partition("://")
    if not separator:
        scheme, rest = url.rstrip(":/"), ""
    if scheme in BROKERS:
        return _broker(BROKERS[scheme], rest, options, [_failover_url(each) for each in others])
    native = STORES.get(scheme)
    if native is None:
        raise UnsupportedBroker(
            f"broker {scheme}:// is not supported yet: set broker_url, or the environment variable "
            "CELERY_BROKER_URL, to e.g. redis://localhost:6379/0 or sqlite:////var/lib/app/jobs.db "
            f"(there are: {', '.join(f'{name}://' for name in STORES)})"
        )
    if native == "memory":  # as in kombu, its address means nothing
        return "memory://"
    if native == "sqlite":
        return f"sqlite://{unquote(rest)}"
    if native in ("redis", "rediss", "unix"):
        return f"{native}://{redis_address(rest)}"
    return f"{native}://{rest}"


def _sentinels(url: str, options: Mapping[str, Any]) -> str:
    """Merge ``sentinel://one:26379;sentinel://two:26379/0`` into one engine URL."""
    name = options.get("master_name")
    if not name:
        raise UnsupportedBroker(
            f"{without_passwords(url)}: name the master that the sentinels monitor: "
            "broker_transport_options={'master_name': 'mymaster'}"
        )
    return sentinel_url(url, name, options.get("sentinel_kwargs"))


def _failover_url(url: str) -> str:
    """Normalize a failover broker URL. Raises `UnsupportedBroker`."""
    scheme, _, rest = url.partition("://")
    if scheme not in BROKERS:
        raise UnsupportedBroker(
            f"{without_passwords(url)!r} cannot be a failover for RabbitMQ: every URL in "
            f"the list must name a RabbitMQ ({', '.join(f'{name}://' for name in BROKERS)})"
        )
    return f"{BROKERS[scheme]}://{rest.partition('?')[0] or 'localhost'}"


def _broker(scheme: str, rest: str, options: Mapping[str, Any], others: Sequence[str]) -> str:
    first, _, query = rest.partition("?")
    first = first or "localhost"
    address = ";".join([first, *others])
    given = dict(parse_qsl(query))
    if options.get("state") and not given.get("state"):
        query = urlencode({**given, "state": options["state"]})
    return f"{scheme}://{address}?{query}" if query else f"{scheme}://{address}"


KNOWN_TO_KOMBU = frozenset(
    {"credential_provider", "heartbeat", "insist", "login_method", "password"}
    | {"port", "ssl", "transport", "userid", "virtual_host"}
)
"""The query options that kombu accepts besides ``ssl_…``. It fails on any other."""


def connection_url(url: Any) -> Any:
    """A broker URL, or several, for kombu: without the options that only the engine reads."""
    if isinstance(url, (list, tuple)):
        return [connection_url(each) for each in url]
    if not isinstance(url, str):
        return url
    url = url.replace("librabbitmq://", "pyamqp://")  # the RabbitMQ driver needs py-amqp
    if "?" not in url or url.startswith("azure"):  # a shared access signature may begin with "?"
        return url
    return ";".join(_without_engine_options(each) for each in url.split(";"))


def _without_engine_options(url: str) -> str:
    address, mark, query = url.partition("?")
    given = parse_qsl(query, keep_blank_values=True)
    kept = [
        (name, _as_kombu_spells(name, value))
        for name, value in given
        if name in KNOWN_TO_KOMBU or name.startswith("ssl_")
    ]
    if url.startswith(("sqla", "mongodb")):  # their drivers read the query themselves
        kept = [each for each in given if each[0] not in ("schema", "state")]
    if not mark or kept == given:
        return url
    return f"{address}?{urlencode(kept)}" if kept else address


def _as_kombu_spells(name: str, value: str) -> str:
    """kombu would take a misspelt ``ssl_cert_reqs`` for ``none``. Raises `ConfigError`."""
    return "false" if (name, value) == ("ssl_check_hostname", "0") else tls_value(name, value)


def tls_from_url(url: Any) -> dict[str, Any] | None:
    """kombu's TLS settings for an ``amqps://`` URL with the options ``ca``, ``cert`` or ``key``."""
    first = url[0] if url and isinstance(url, (list, tuple)) else url
    if not isinstance(first, str) or not first.startswith("amqps://"):
        return None
    given = dict(parse_qsl(first.partition(";")[0].partition("?")[2]))
    names = {"ca": "ca_certs", "cert": "certfile", "key": "keyfile"}
    files = {names[name]: path for name, path in given.items() if name in names}
    return files or None


CONNECTED_APPS: WeakValueDictionary[int, Any] = WeakValueDictionary()
"""Lets the kombu transport over a store find its app: its options must be plain data."""


def store_connection(app: Any, url: Any) -> dict[str, Any] | None:
    """The hostname and options of a kombu connection, if ``url`` names a store that kombu cannot
    open."""
    url = first_url(url)
    if is_cluster(url):  # kombu cannot parse several hosts
        url = f"rediscluster://{split_nodes(url)[0].partition('://')[2]}"
    elif url.partition(":")[0] not in DATABASE_SCHEMES:
        return None
    CONNECTED_APPS[id(app)] = app
    return {
        "hostname": without_passwords(url.partition("?")[0]),
        "transport_options": {"app_id": id(app)},
    }


def masked(url: str | Sequence[str] | None) -> str:
    """The URL for a banner or a log line, with kombu's two stars for each password."""
    urls = [url] if isinstance(url, str) else url or ()  # a failover list
    return ";".join(without_passwords(each, "**") for each in urls)


CONTROLLED = frozenset(
    {*BROKERS, "memory", "redis", "rediss", "redis+socket", "sentinel", *DATABASE_SCHEMES}
    | CLUSTER_SCHEMES
)
"""The schemes of brokers that also carry remote control."""
LOSSY_CONTROL = frozenset({"filesystem", "gcpubsub", "mongodb", "mongodb+srv"})
"""kombu broadcasts on these as well, but a connected worker may miss commands."""


def carries_control(url: str | Sequence[str] | None, *, reliably: bool = False) -> bool:
    """Whether kombu can broadcast to workers through this broker."""
    scheme = first_url(url).partition(":")[0]
    return scheme in CONTROLLED or (scheme in LOSSY_CONTROL and not reliably)
