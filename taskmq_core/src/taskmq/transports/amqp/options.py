"""Parse ``amqp://`` and ``kombu+…://`` URLs."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from taskmq.base.durations import parse_duration
from taskmq.base.urls import AMQP_OPTIONS, rename_prefix, without_passwords
from taskmq.base.validation import nearest
from taskmq.errors import ConfigError

__all__ = ["GENERIC", "Options", "parse", "without_password"]

GENERIC = "kombu+"
"""The scheme prefix of any other broker that kombu supports."""
FORWARDED = "transport."
"""The prefix of options that are passed to kombu's transport unchanged."""
AMQP = ("amqp", "amqps")
QUEUE_TYPES = ("classic", "quorum")
EXAMPLE = "amqp://user:password@host/vhost?state=sqlite:////var/lib/app/jobs.db"
NAMESPACE = re.compile(r"[A-Za-z0-9_.:-]{1,64}")


@dataclass(frozen=True)
class Options:
    """Where broker and state are, and how they are used. Durations are seconds."""

    broker: str
    """The URL for kombu, without our options. Several AMQP URLs are separated by ``;``."""
    state: str
    """The URL of the transport that has the jobs."""
    namespace: str = "taskmq"
    queue_type: str = "classic"
    max_priority: int = 10
    """``x-max-priority`` of classic queues; 0: without priorities."""
    queue_expires: float | None = None
    """The broker deletes queues that are unused for this long."""
    publish_timeout: float = 5.0
    connect_timeout: float = 5.0
    heartbeat: float = 10.0
    patience: float = 0.02
    """How long an exchange waits for the message of a job that it knows to be there."""
    without_broker: str = "refuse"
    """What `enqueue` does without the broker: ``refuse`` or ``store``."""
    tls: dict[str, str] = field(default_factory=dict)
    """``ca``, ``cert`` and ``key``: paths of PEM files."""
    forwarded: dict[str, object] = field(default_factory=dict)
    """Options of kombu's transport."""
    connect: Callable[..., Any] | None = None
    """Replaces ``kombu.Connection``, for a caller with connection settings of its own."""

    @property
    def brokers(self) -> tuple[str, ...]:
        """The URLs to try, in order."""
        return tuple(self.broker.split(";")) if self.is_amqp else (self.broker,)

    @property
    def is_amqp(self) -> bool:
        return urlsplit(self.broker).scheme in AMQP

    @property
    def where(self) -> str:
        """The broker's URL for messages, without a password."""
        return without_password(self.broker)


def parse(url: str) -> Options:
    """Read a URL. Raises `ConfigError` that says what to write instead.

    >>> parse("amqp://localhost/jobs?state=sqlite:///jobs.db").state
    'sqlite:///jobs.db'
    """
    shown = without_password(url)
    broker, _, query = url.partition("?")
    if broker.startswith(GENERIC):
        broker = broker.removeprefix(GENERIC)
    for one in broker.split(";"):
        _check_address(shown, one)
    given = dict(parse_qsl(query, keep_blank_values=True))
    rename_prefix(given, "namespace")
    forwarded = {name: given.pop(name) for name in list(given) if name.startswith(FORWARDED)}
    for name in given:
        if name not in AMQP_OPTIONS:
            raise ConfigError(
                f"{shown!r}: unknown option {name!r}{nearest(name, AMQP_OPTIONS)} (available: "
                f"{', '.join(AMQP_OPTIONS)}; inside a value, write & as %26 and ? as %3F)"
            )
    state = given.get("state", "")
    if "://" not in state:
        raise ConfigError(
            f"{shown!r}: a broker only delivers jobs; add a state store to keep them: {EXAMPLE}"
        )
    if state.startswith((*(f"{scheme}://" for scheme in AMQP), GENERIC)):
        raise ConfigError(f"{shown!r}: state must be a store of its own, not a broker")
    return Options(
        broker=broker,
        state=state,
        namespace=_namespace(shown, given.get("namespace", Options.namespace)),
        queue_type=_one_of(shown, "queue_type", given, QUEUE_TYPES),
        max_priority=_max_priority(shown, given),
        queue_expires=_seconds(shown, "queue_expires", given, 1.0) or None,
        publish_timeout=_seconds(shown, "publish_timeout", given, 0.1),
        connect_timeout=_seconds(shown, "connect_timeout", given, 0.1),
        heartbeat=_seconds(shown, "heartbeat", given, 0.0),
        patience=_seconds(shown, "patience", given, 0.0),
        without_broker=_one_of(shown, "without_broker", given, ("refuse", "store")),
        tls={name: given[name] for name in ("ca", "cert", "key") if name in given},
        forwarded={
            name.removeprefix(FORWARDED): _value(value) for name, value in forwarded.items()
        },
    )


def without_password(url: str) -> str:
    """A URL without its options and with stars for the password."""
    return without_passwords(url.partition("?")[0])


def _check_address(shown: str, broker: str) -> None:
    try:
        parts = urlsplit(broker)
        parts.port  # noqa: B018  # raises
    except ValueError as error:
        raise ConfigError(f"{shown!r} is not a valid URL: {error}; write e.g. {EXAMPLE}") from None
    if parts.scheme in AMQP and not parts.hostname:
        raise ConfigError(f"{shown!r} names no host; write e.g. {EXAMPLE}")


def _namespace(shown: str, name: str) -> str:
    if not NAMESPACE.fullmatch(name):
        raise ConfigError(
            f"{shown!r}: namespace must be 1 to 64 letters, digits or ._:- characters, got {name!r}"
        )
    return name


def _one_of(shown: str, name: str, given: dict[str, str], known: tuple[str, ...]) -> str:
    value = given.get(name, str(getattr(Options, name)))
    if value not in known:
        hint = nearest(value, known)
        raise ConfigError(f"{shown!r}: {name} must be {' or '.join(known)}, got {value!r}{hint}")
    return value


def _max_priority(shown: str, given: dict[str, str]) -> int:
    text = given.get("max_priority")
    if text is None:
        return 0 if given.get("queue_type") == "quorum" else Options.max_priority
    if not text.isdecimal() or int(text) > 255:
        raise ConfigError(f"{shown!r}: max_priority must be 0 to 255, got {text!r}")
    if int(text) and given.get("queue_type") == "quorum":
        raise ConfigError(
            f"{shown!r}: quorum queues have no x-max-priority; leave out max_priority, or use "
            "queue_type=classic"
        )
    return int(text)


def _seconds(shown: str, name: str, given: dict[str, str], least: float) -> float:
    text = given.get(name)
    if text is None:
        return getattr(Options, name) or 0.0
    try:
        seconds = parse_duration(text)
    except ValueError:
        seconds = math.nan
    if not least <= seconds <= 86_400:
        raise ConfigError(f"{shown!r}: {name} must be {least:g} to 86400 seconds, got {text!r}")
    return seconds


def _value(text: str) -> object:
    """Convert a kombu option to a number or boolean if it is one."""
    for kind in (int, float):
        try:
            return kind(text)
        except ValueError:
            continue
    return {"true": True, "false": False}.get(text.lower(), text)
