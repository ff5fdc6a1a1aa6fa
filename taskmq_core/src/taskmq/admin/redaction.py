"""Hide secrets in a job before the dashboard or a command shows it.

The application's hook filters each field. Whatever it removes from the arguments is also removed
from the job's other fields, because errors and results often repeat their arguments.
"""

from __future__ import annotations

import json
import logging
import os
import pkgutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

import msgspec
from msgspec.structs import replace

from taskmq.codec import BUILT_IN, JSON, SKIPPED, Payload
from taskmq.config import Config
from taskmq.envelope import Envelope, load
from taskmq.errors import ConfigError, TaskmqError
from taskmq.model.event_source import TEXT
from taskmq.model.payload_references import OFFLOADED
from taskmq.records import JobRecord
from taskmq.support.environment import variable_value
from taskmq.transport import Transport

if TYPE_CHECKING:
    from taskmq.payloads import Offload

from .secret_masking import MASK, Secrets

__all__ = ["HOOK_FAILED", "JSON_CODECS", "Redact", "Redaction", "load_hook"]

logger = logging.getLogger("taskmq.web")

Redact = Callable[[str, str, Any], Any]
"""``redact(task, field, value)`` returns the value to show."""

JSON_CODECS = BUILT_IN | {"kombu-json"}
ARGUMENTS = ("args", "kwargs")
DJANGO_RESULT = {"return_value", *ARGUMENTS}
"""The keys of a ``django.tasks`` result, which repeats the job's arguments."""
HOOK_FAILED = "(hidden: the redaction hook failed)"
NOT_JSON = "(hidden: only JSON can be redacted)"
PRINTED_ARGUMENTS = "(hidden: it may repeat arguments that no event has reported as JSON)"
NO_ARGUMENTS = "(hidden: it may repeat arguments that are no longer stored)"


class PayloadSource(Protocol):
    """The part of `taskmq.App` that loads offloaded arguments and the results of dependencies."""

    @property
    def transport(self) -> Transport: ...

    @property
    def offload(self) -> Offload | None: ...

    def fetch(self, envelope: Envelope) -> Envelope: ...


def load_hook(config: Config) -> Redact | None:
    """Import the ``module:function`` of `Config.redact`. Raises `ConfigError`.

    ``TASKMQ_REDACT`` also applies to a config that does not come from the environment, such as a
    Celery app's: to ignore it would show secrets.
    """
    spec = config.redact or variable_value(os.environ, "TASKMQ_REDACT")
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

    def __init__(
        self,
        app: PayloadSource,
        hook: Redact | None,
        job: JobRecord,
        *,
        arguments: dict[str, Any] | None = None,
    ) -> None:
        """``arguments`` has ``args`` and ``kwargs`` as JSON values, in place of the job's own."""
        self._app, self._hook, self._job = app, hook, job
        self._given = None if arguments is None else json.dumps(arguments)

    @property
    def has_arguments(self) -> bool:
        """Whether the arguments can be read, and with them the secrets to mask."""
        return bool(self._arguments())

    @cached_property
    def lacks_secrets(self) -> bool:
        """Whether there is a hook, but the arguments whose secrets it would mask are gone."""
        return self._hook is not None and not self.has_arguments

    def value(self, field: str, value: Any) -> Any:
        """A field's JSON value or text, as it may be shown."""
        if self._hook is None:
            return value
        if self._envelope is not None and self._envelope.codec == TEXT:
            return PRINTED_ARGUMENTS
        if field == "result" and _is_django_result(value):
            value = {**value, **{name: self._filtered(name, value[name]) for name in ARGUMENTS}}
        return self.without_secrets(self._filtered(field, value))

    def argument(self, field: str) -> Any:
        """The job's ``args`` or ``kwargs``, as they may be shown."""
        value = self._arguments().get(field, NOT_JSON)
        return value if value is NOT_JSON else self.value(field, value)

    def text(self, field: str, text: str) -> str:
        """An ``error``, a ``traceback`` or a ``log`` line, as it may be shown."""
        return str(self.value(field, text)) if text else ""

    def without_secrets(self, value: Any) -> Any:
        """Text or a JSON value, without what the hook removes from the job's arguments."""
        if not self._secrets:
            return value
        if isinstance(value, dict):
            return {self.without_secrets(k): self.without_secrets(v) for k, v in value.items()}
        if isinstance(value, (list, tuple)):
            return [self.without_secrets(item) for item in value]
        if isinstance(value, str):
            return self._secrets.mask(value)
        return MASK if type(value) in (int, float) and str(value) in self._secrets else value

    def with_errors(self) -> JobRecord:
        """The job with its failure and history redacted."""
        job, failure = self._job, self._job.failure
        if failure is not None:
            message = self.text("error", failure.message)
            trace = self.text("traceback", failure.traceback)
            args = tuple(self.text("error", each) for each in failure.args)
            failure = replace(failure, message=message, traceback=trace, args=args)
        history = [replace(each, detail=self._detail(each.detail)) for each in job.history]
        return replace(job, failure=failure, history=tuple(history))

    def _detail(self, text: str) -> str:
        """The text of a history entry. A success deletes the arguments that would mask it."""
        kind, _, message = text.partition(": ")
        if message and self._hook is not None and not self._job.envelope and not self._arguments():
            return f"{kind}: {NO_ARGUMENTS}"
        return self.text("error", text)

    def result(self, payload: Payload) -> Payload:
        """A result, for display only."""
        if self._hook is None or payload.codec == SKIPPED:
            return payload
        return Payload(JSON, self._encoded("result", self._loaded(payload)))

    def record(self) -> JobRecord:
        """The whole job, for display only."""
        if self._hook is None:
            return self._job
        result = self._job.result and self.result(self._job.result)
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
        if self._given is not None:
            return dict(json.loads(self._given))
        if self._envelope is not None:
            return {name: _parsed(each) for name, each in _payloads(self._envelope).items()}
        result: Any = None if self._job.result is None else _parsed(self._loaded(self._job.result))
        return {name: result[name] for name in ARGUMENTS} if _is_django_result(result) else {}

    def _removed(self, field: str, value: Any, task: str | None = None) -> set[str]:
        before = set(_leaves(value))  # read first: a hook may change its argument
        return before - set(_leaves(self._filtered(field, value, task)))

    def _removed_from_inputs(self) -> Iterator[str]:
        """What the hook removes from the results that a workflow passes in as arguments."""
        inputs = (
            [each for each in self._envelope.after if each.into is not None]
            if self._envelope
            else []
        )
        sources = self._app.transport.get([each.job for each in inputs]) if inputs else []
        for dependency, source in zip(inputs, sources, strict=True):
            if source is None or source.result is None:
                continue
            result, into = self._loaded(source.result), dependency.into
            yield from self._removed("result", _parsed(result), source.task)
            value = [_parsed(result)] if dependency.collect else _parsed(result)
            if isinstance(into, int):
                given = self._arguments()["args"]
                padded = [*(given if isinstance(given, list) else ()), *[None] * into]
                yield from self._removed("args", [*padded[:into], value])
            else:
                yield from self._removed("kwargs", {into: value})

    def _loaded(self, result: Payload) -> Payload:
        if result.codec == OFFLOADED and self._app.offload is not None:
            with suppress(TaskmqError):
                return self._app.offload.fetch_result(result)
        return result

    @cached_property
    def _secrets(self) -> Secrets:
        if self._hook is None:
            return Secrets(())
        removed = set(self._removed_from_inputs())
        for name, value in self._arguments().items():
            removed |= self._removed(name, value)
        return Secrets(removed - {NOT_JSON})

    def _filtered(self, field: str, value: Any, task: str | None = None) -> Any:
        try:
            return value if self._hook is None else self._hook(task or self._job.task, field, value)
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
