"""Parse ``postgresql://`` URLs."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from taskmq.base.durations import parse_duration
from taskmq.base.urls import rename_prefix, without_passwords
from taskmq.base.validation import nearest
from taskmq.errors import ConfigError
from taskmq.transports._credentials import Credentials, credentials_for

__all__ = ["Options", "parse"]

OURS = ("schema", "timeout", "connections", "pooler", "create", "credential_provider")
SCHEMA = re.compile(r"[a-z_][a-z0-9_]{0,39}")
DEFAULTS = {
    "application_name": "taskmq",
    "keepalives_idle": "5",
    "keepalives_interval": "2",
    "keepalives_count": "2",
}
"""Defaults for libpq's options."""
CONNECT_TIMEOUT = 5


@dataclass(frozen=True)
class Options:
    """Where the store is and how it is used."""

    conninfo: str = field(repr=False)
    """The libpq connection string. It may contain a password, so it is never printed."""
    where: str
    """The user, hosts and database, for messages."""
    hosts: int = 1
    connect_timeout: int = CONNECT_TIMEOUT
    """How long each of the hosts has to accept a connection, in seconds."""
    schema: str = "taskmq"
    timeout: float = 5.0
    """How long to wait for an answer, in seconds."""
    connections: int = 10
    """The maximum number of open connections, not counting the listening one."""
    pooler: bool = False
    """Whether a pooler such as PgBouncer may give each transaction another session."""
    create: bool = True
    """Whether to create a missing schema on first use."""
    detects_pooler: bool = False
    """Whether the URL leaves ``pooler`` open."""
    credential_provider: str | None = None
    """The import path of a class that gives each new connection its password."""

    @property
    def credentials(self) -> Credentials | None:
        provider = self.credential_provider
        return None if provider is None else _credentials(provider)


def _credentials(provider: str) -> Credentials:
    return credentials_for(provider, "postgresql", psycopg.OperationalError)


def parse(url: str) -> Options:
    """Read a URL. Raises `ConfigError` that says what to write instead.

    >>> parse("postgresql://app@db/jobs?schema=queue&sslmode=require").schema
    'queue'
    """
    parts = urlsplit(url)
    given = dict(parse_qsl(parts.query, keep_blank_values=True))
    rename_prefix(given, "schema")
    known = {option.keyword.decode() for option in pq.Conninfo.get_defaults()}
    ours = {name: given.pop(name) for name in OURS if name in given}
    for name in given:
        if name not in known:
            raise ConfigError(
                f"postgresql:// URL: unknown option "
                f"{name!r}{nearest(name, [*OURS, *known])} (taskmq's options: "
                f"{', '.join(OURS)}; those of libpq are passed on)"
            )
    query = urlencode(given, quote_via=quote)
    try:
        values = conninfo_to_dict(f"postgresql://{parts.netloc}{parts.path}?{query}")
        hosts = str(values.get("host") or values.get("hostaddr") or "").count(",") + 1
        shared = max(2, CONNECT_TIMEOUT // hosts)  # leave time for the last host
        usual = {**DEFAULTS, **_user_timeout(ours), "connect_timeout": str(shared)}
        conninfo = make_conninfo("", **{**usual, **values, "client_encoding": "UTF8"})
    except psycopg.Error as error:
        detail = without_passwords(str(error).strip())  # libpq quotes what it cannot read
        if parts.password:
            detail = detail.replace(parts.password, "***")
        raise ConfigError(f"postgresql:// URL: {detail}") from None
    if (provider := ours.get("credential_provider")) is not None:
        _credentials(provider)  # a wrong name raises here
    return Options(
        conninfo=conninfo,
        where=_where(values),
        hosts=hosts,
        connect_timeout=_connect_timeout(values.get("connect_timeout", shared)),
        schema=_schema(ours.get("schema", Options.schema)),
        timeout=_seconds(ours.get("timeout", str(Options.timeout))),
        connections=_count(ours.get("connections", str(Options.connections))),
        pooler=_choice("pooler", ours.get("pooler", "none"), "none", "transaction"),
        detects_pooler="pooler" not in ours,
        create=not _choice("create", ours.get("create", "on"), "on", "off"),
        credential_provider=provider,
    )


def _user_timeout(ours: dict[str, str]) -> dict[str, str]:
    # Treat the network as dead if sent data stays unacknowledged for this long.
    seconds = _seconds(ours.get("timeout", str(Options.timeout)))
    return {"tcp_user_timeout": str(int(seconds * 1000))}


def _connect_timeout(value: object) -> int:
    try:
        seconds = int(str(value))
    except ValueError:
        raise ConfigError(
            f"postgresql:// URL: connect_timeout must be whole seconds, got {value!r}"
        ) from None
    return seconds if seconds > 0 else 3600  # as libpq: it waits as long as the system does


def _where(values: Mapping[str, object]) -> str:
    user = f"{values['user']}@" if values.get("user") else ""
    host = values.get("host") or values.get("hostaddr") or "(local socket)"
    port = f":{values['port']}" if values.get("port") else ""
    return f"PostgreSQL at {user}{host}{port}/{values.get('dbname') or ''}"


def _schema(name: str) -> str:
    if not SCHEMA.fullmatch(name) or name.startswith("pg_"):
        raise ConfigError(
            "postgresql:// URL: schema must be 1 to 40 lowercase letters, digits and "
            "underscores, and "
            f"must not begin with a digit or pg_, got {name!r}"
        )
    return name


def _seconds(text: str) -> float:
    try:
        seconds = parse_duration(text)
    except ValueError:
        seconds = math.nan
    if not 0.1 <= seconds <= 3600:
        raise ConfigError(f"postgresql:// URL: timeout must be 0.1 to 3600 seconds, got {text!r}")
    return seconds


def _count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= 1000:
        raise ConfigError(f"postgresql:// URL: connections must be 1 to 1000, got {text!r}")
    return int(text)


def _choice(name: str, text: str, usual: str, other: str) -> bool:
    """Validate an option with two values. Returns whether it is ``other``."""
    if text not in (usual, other):
        hint = nearest(text, (usual, other))
        raise ConfigError(
            f"postgresql:// URL: {name} must be {usual} or {other}, got {text!r}{hint}"
        )
    return text == other
