"""Keep keys apart by the headers that middleware names, such as a tenant."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from taskmq.errors import ConfigError

from .envelope import Envelope

__all__ = [
    "check_scope",
    "dedup_claim",
    "header_text",
    "scoped_key",
    "split_scope",
    "undeclared_headers",
    "users_key",
    "with_scoped_keys",
]

LOOKS_SCOPED = re.compile(r":*scope-[0-9a-f]{24}:")
TRACE_HEADER = re.compile(
    r"traceparent|tracestate|baggage|b3|x-b3-.+|uber-trace-id|x-amzn-trace-id|x-cloud-trace-context"
    r"|sentry-.+|x-datadog-.+|newrelic|elasticapm|__django_structlog__"
    r"|(x-)?(correlation|request)[-_]id|celery_beat_task|periodic_task_name",
    re.IGNORECASE,
)
"""The headers with which tracing libraries and beat say where a call came from."""
NO_MIDDLEWARE = ""


def scoped_key(key: str, headers: Mapping[str, object], names: Sequence[str]) -> str:
    """The key as it is stored. Without the headers it stays, unless it would imitate a scope."""
    return (_prefix(headers, names) or (":" if LOOKS_SCOPED.match(key) else "")) + key


def split_scope(stored: str) -> tuple[str, str]:
    """The prefix that a stored key has for its scope, if any, and the rest."""
    end = match.end() if (match := LOOKS_SCOPED.match(stored)) and stored[0] != ":" else 0
    return stored[:end], stored[end:]


def with_scoped_keys(envelope: Envelope, names: Sequence[str]) -> Envelope:
    """Scope the idempotency, unique and dedup keys."""
    key, unique, dedup = users_key(envelope), envelope.unique, envelope.dedup
    if key is None and unique is None and dedup is None:
        return envelope
    headers = envelope.headers
    return replace(
        envelope,
        key=envelope.key if key is None else scoped_key(key, headers, names),
        unique=unique and replace(unique, key=scoped_key(unique.key, headers, names)),
        dedup=dedup and scoped_key(dedup, headers, names),
    )


def undeclared_headers(
    headers: Mapping[str, object], trace_headers: Collection[str]
) -> dict[str, str]:
    """`taskmq.Call.unscoped_headers` for headers that no middleware has set."""
    nested = headers.get("headers")  # Sentry and Datadog put theirs there
    names = {*headers, *nested} - {"headers"} if isinstance(nested, dict) else headers
    return {
        name: NO_MIDDLEWARE
        for name in sorted(map(str, names))
        if name not in trace_headers and not TRACE_HEADER.fullmatch(name)
    }


def check_scope(envelope: Envelope, unscoped: Mapping[str, str], names: Sequence[str]) -> None:
    """Raises `ConfigError` if a job has a key, and a header that may or may not belong in it.
    ``unscoped`` is `taskmq.Call.unscoped_headers`."""
    headers = [header for header in unscoped if header not in names]
    if headers and (users_key(envelope) or envelope.unique or envelope.dedup):
        middleware = unscoped[headers[0]]
        own = [header for header in headers if unscoped[header] == middleware]
        if middleware == NO_MIDDLEWARE:
            raise ConfigError(
                f"this call of {envelope.task} has a key, and nothing says whether its header "
                f"{own[0]!r} keeps jobs apart. Add a taskmq.Middleware to the app (to app.engine "
                f"of a Celery app) with `scope_headers = {own!r}` for a header such as a tenant, "
                f"or `trace_headers = {own!r}` for one such as a request id"
            )
        raise ConfigError(
            f"this call of {envelope.task} has a key, and {middleware} sets its header {own[0]!r} "
            "without saying whether that keeps jobs apart. For a header such as a tenant, add "
            f"`scope_headers = {own!r}` to {middleware}. For one such as a request id, add "
            "`scope_headers = []`"
        )


def dedup_claim(envelope: Envelope, names: Sequence[str] = ()) -> str:
    """A job's dedup key as it is claimed: each task has its own. ``names`` scope the key if the
    job's producer has not."""
    scope, key = split_scope(envelope.dedup or "")
    return f"{len(envelope.task)}:{envelope.task}:{scope or _prefix(envelope.headers, names)}{key}"


def users_key(envelope: Envelope) -> str | None:
    """The idempotency key, unless taskmq has made it. Every scheduler must give a run the same key,
    whether it applies middleware or not."""
    key = envelope.key
    if key is None or key.startswith(f"outbox:{envelope.id}:"):
        return None
    is_scheduled = "taskmq-schedule" in envelope.headers
    return None if is_scheduled and key.startswith(("schedule:", "periodic-task:")) else key


def header_text(value: object) -> str:
    """A value as the worker would read it, so that a job's own calls get the same scope. The number
    7 equals the text ``"7"``, because services differ in that."""
    try:
        data = msgspec.json.encode(value, order="deterministic")
    except (TypeError, ValueError, OverflowError, RecursionError):
        return ""  # sealing the envelope reports the header
    plain = msgspec.json.decode(data)
    return plain if isinstance(plain, str) else data.decode()


def _prefix(headers: Mapping[str, object], names: Sequence[str]) -> str:
    """It is a hash, because keys are logged and a header can be secret or long."""
    pairs = [(name, header_text(headers[name])) for name in names if headers.get(name) is not None]
    if not pairs:
        return ""
    return f"scope-{hashlib.sha256(msgspec.json.encode(pairs)).hexdigest()[:24]}:"
