"""Hide secrets in a job before the dashboard or a command shows it.

The application's hook filters each field. Whatever it removes from the arguments is also removed
from the job's other fields, because errors and results often repeat their arguments.
"""

from __future__ import annotations

import json
import logging
import pkgutil
import re
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from taskmq.codec import BUILT_IN, JSON, SKIPPED, Payload
from taskmq.envelope import Envelope, load
from taskmq.errors import ConfigError, TaskmqError
from taskmq.model.payload_references import OFFLOADED
from taskmq.records import JobRecord

__all__ = ["JSON_CODECS", "Redact", "Redaction", "load_hook"]

logger = logging.getLogger("taskmq.web")

Redact = Callable[[str, str, Any], Any]
"""``redact(task, field, value)`` returns the value to show."""

JSON_CODECS = BUILT_IN | {"kombu-json"}
ARGUMENTS = ("args", "kwargs")
DJANGO_RESULT = {"return_value", *ARGUMENTS}
"""The keys of a ``django.tasks`` result, which repeats the job's arguments."""
MASK = "***"
ESCAPES = re.compile(r"""\\+(?!['"\\])|\\*(?=['"])""")
HOOK_FAILED = "(hidden: the redaction hook failed)"
NOT_JSON = "(hidden: only JSON can be redacted)"
MIN_SECRET_LENGTH = 3
"""Shorter values occur in any text by chance."""


class PayloadSource(Protocol):
    """The part of `taskmq.App` that loads offloaded arguments."""

    def fetch(self, envelope: Envelope) -> Envelope: ...


def load_hook(spec: str | None) -> Redact | None:
    """Import the ``module:function`` of `Config.redact`. Raises `ConfigError`."""
    if spec is None:
        return None
    try:
        hook: Redact = pkgutil.resolve_name(spec)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigError(f"cannot import the redact function {spec!r}: {error}") from error
    if not callable(hook):
        raise ConfigError(f"redact must name a function such as hooks:redact, got {spec!r}")
    return hook


class Redaction:
    """Redacts the fields of one job. Without a hook, it changes nothing."""

    def __init__(self, app: PayloadSource, hook: Redact | None, job: JobRecord) -> None:
        self._app, self._hook, self._job = app, hook, job

    def value(self, field: str, value: Any) -> Any:
        """A field's JSON value or text, as it may be shown."""
        if self._hook is None:
            return value
        if field == "result" and _is_django_result(value):
            value = {**value, **{name: self._filtered(name, value[name]) for name in ARGUMENTS}}
        return self.without_secrets(self._filtered(field, value))

    def text(self, field: str, text: str) -> str:
        """An ``error`` or a ``traceback``, as it may be shown."""
        return str(self.value(field, text)) if text else ""

    def without_secrets(self, value: Any) -> Any:
        """Text or a JSON value, without what the hook removes from the job's arguments."""
        if self._secrets is None:
            return value
        if isinstance(value, dict):
            return {self.without_secrets(k): self.without_secrets(v) for k, v in value.items()}
        if isinstance(value, (list, tuple)):
            return [self.without_secrets(item) for item in value]
        if isinstance(value, str):
            return self._secrets.sub(MASK, value)
        return (
            MASK if type(value) in (int, float) and self._secrets.fullmatch(str(value)) else value
        )

    def with_errors(self) -> JobRecord:
        """The job with its failure and history redacted."""
        job, failure = self._job, self._job.failure
        if failure is not None:
            message = self.text("error", failure.message)
            trace = self.text("traceback", failure.traceback)
            args = tuple(self.text("error", each) for each in failure.args)
            failure = replace(failure, message=message, traceback=trace, args=args)
        history = [replace(each, detail=self.text("error", each.detail)) for each in job.history]
        return replace(job, failure=failure, history=tuple(history))

    def record(self) -> JobRecord:
        """The whole job, for display only."""
        if self._hook is None:
            return self._job
        result = self._job.result
        if result is not None and result.codec != SKIPPED:
            result = Payload(JSON, self._encoded("result", result))
        held = self._job.held
        if held is not None:
            held = replace(
                held, limit=replace(held.limit, key=self.without_secrets(held.limit.key))
            )
        envelope = self._redacted_envelope()
        return replace(self.with_errors(), envelope=envelope, result=result, held=held)

    def _redacted_envelope(self) -> bytes:
        envelope = self._envelope
        if envelope is None:
            return b""
        fields: dict[str, Any] = {
            name: msgspec.Raw(self._encoded(name, payload))
            for name, payload in _payloads(envelope).items()
        }
        keys = ("key", "dedup", "limits", "fair")  # templates fill them from the arguments
        shown = replace(envelope, codec=JSON, headers={}, **fields)  # a header may hold a message
        document = msgspec.json.decode(msgspec.json.encode(shown))
        document |= {name: self.without_secrets(document[name]) for name in keys & document.keys()}
        return msgspec.json.encode(document)

    def _encoded(self, field: str, payload: Payload) -> bytes:
        value = _parsed(payload)
        shown = value if value is NOT_JSON else self.value(field, value)
        return json.dumps(shown, default=str).encode()

    @cached_property
    def _envelope(self) -> Envelope | None:
        try:
            envelope = load(self._job.envelope)
            return self._app.fetch(envelope) if envelope.codec == OFFLOADED else envelope
        except TaskmqError:  # deleted after a success, damaged, or out of reach
            return None

    def _arguments(self) -> dict[str, Any]:
        if self._envelope is not None:
            return {name: _parsed(each) for name, each in _payloads(self._envelope).items()}
        result: Any = None if self._job.result is None else _parsed(self._job.result)
        return {name: result[name] for name in ARGUMENTS} if _is_django_result(result) else {}

    @cached_property
    def _secrets(self) -> re.Pattern[str] | None:
        """Matches the values that the hook removes, also as Python and JSON quote them."""
        removed: set[str] = set()
        for name, value in ({} if self._hook is None else self._arguments()).items():
            before = set(_leaves(value))  # read first: a hook may change its argument
            removed |= before - set(_leaves(self._filtered(name, value)))
        forms = {
            form
            for text in removed - {NOT_JSON}
            if len(text.strip("\\")) >= MIN_SECRET_LENGTH
            for form in (text, repr(text)[1:-1], json.dumps(text)[1:-1])
        }
        # Each round of quoting multiplies the backslashes.
        parts = (ESCAPES.split(form) for form in sorted(forms, key=len, reverse=True))
        patterns = [r"\\*".join(map(re.escape, each)) for each in parts]
        return re.compile("|".join(patterns)) if patterns else None

    def _filtered(self, field: str, value: Any) -> Any:
        try:
            return value if self._hook is None else self._hook(self._job.task, field, value)
        except Exception as error:  # its message may quote the secret
            logger.warning("The redaction hook raised %s for %s", type(error).__name__, field)
            return HOOK_FAILED


def _is_django_result(value: Any) -> bool:
    return isinstance(value, dict) and DJANGO_RESULT.issubset(value)


def _payloads(envelope: Envelope) -> dict[str, Payload]:
    parts = zip(ARGUMENTS, (envelope.args, envelope.kwargs), strict=True)
    return {name: Payload(envelope.codec, bytes(data)) for name, data in parts}


def _parsed(payload: Payload) -> Any:
    try:
        return json.loads(payload.data) if payload.codec in JSON_CODECS else NOT_JSON
    except (ValueError, RecursionError):
        return NOT_JSON


def _leaves(value: Any) -> Iterator[str]:
    """The texts and numbers in a JSON value."""
    if isinstance(value, (dict, list, tuple)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _leaves(item)
    elif type(value) in (str, int, float):
        yield str(value)
