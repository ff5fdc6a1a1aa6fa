"""Mask the secrets of a job. All job data that is shown or reported passes through here.

`JobSecrets` finds the secrets among the arguments. They are also masked in the job's other fields,
because errors and results often repeat their arguments.
"""

from __future__ import annotations

import json
import os
import pkgutil
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from taskmq.base.environment import variable_value
from taskmq.codec import CIPHERTEXT_PATTERN, ENCRYPTED, JSON, SKIPPED, Payload
from taskmq.config import Config
from taskmq.errors import ConfigError, MessageError
from taskmq.jobs.envelope import SHORTENED, Envelope, load
from taskmq.jobs.limits import Limit
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import keeps_jobs
from taskmq.transport.documents.added_jobs import added_ids, is_stand_in
from taskmq.transport.documents.progress import Report
from taskmq.transport.documents.repeated_secrets import REPEATED
from taskmq.transport.event_source import TEXT

from .declared_parameters import parameters_for_display
from .edits import refuse_masks, with_stored_secrets
from .job_secrets import (
    ARGUMENTS,
    HOOK_FAILED,
    HOOK_RULE,
    JSON_CODECS,
    NOT_JSON,
    TOO_DEEP,
    JobSecrets,
    ParameterLookup,
    PayloadSource,
    Redact,
    is_django_result,
    json_arguments,
    parsed,
)
from .parameters import Parameters
from .reprs import mask_printed
from .secrets import MASK, Secrets

__all__ = ["HOOK_FAILED", "JSON_CODECS", "PayloadSource", "Redact", "Redaction", "load_hook"]

PRINTED_ARGUMENTS = "(hidden: it may repeat arguments that no event has reported as JSON)"
NO_ARGUMENTS = "(hidden: it may repeat arguments that are no longer stored)"
UNDECODABLE = "(hidden: it may repeat arguments that cannot be decoded here)"
NO_KEY = "(encrypted)"
ENCODED_BODY = "taskmq_body"
"""The header with the base64 of a Celery message that is not plain JSON."""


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
    """Masks the fields of one job, for display only."""

    def __init__(
        self,
        runtime: PayloadSource,
        hook: Redact | None,
        job: JobRecord,
        *,
        arguments: dict[str, Any] | None = None,
        parameters: ParameterLookup = parameters_for_display,
    ) -> None:
        """``arguments`` has ``args`` and ``kwargs`` as JSON values, in place of the job's own."""
        self._runtime, self._hook, self._job = runtime, hook, job
        given = None if arguments is None else json.loads(json.dumps(arguments))
        self._secrets = JobSecrets(runtime, hook, job, given, parameters)

    @classmethod
    def of_call(
        cls,
        runtime: PayloadSource,
        hook: Redact | None,
        task: str,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        parameters: ParameterLookup = parameters_for_display,
    ) -> Redaction:
        """For a call that is not a stored job, such as a schedule's. Its values may be any
        objects."""
        arguments = json_arguments(args, kwargs)
        return cls(runtime, hook, _unstored(task, b""), arguments=arguments, parameters=parameters)

    @classmethod
    def of_envelope(
        cls,
        runtime: PayloadSource,
        hook: Redact | None,
        task: str,
        envelope: bytes,
        parameters: ParameterLookup = parameters_for_display,
    ) -> Redaction:
        """For a job that is not in the store, such as one in the spool."""
        return cls(runtime, hook, _unstored(task, envelope), parameters=parameters)

    @property
    def has_arguments(self) -> bool:
        """Whether the whole arguments can be read, and with them the secrets to mask."""
        envelope = self._secrets.envelope
        return bool(self._secrets.arguments) and (envelope is None or envelope.codec != SHORTENED)

    @property
    def lacks_secrets(self) -> bool:
        """Whether the job may have had secrets, but its arguments are gone."""
        repeated = self._secrets.repeated
        if repeated is not None and repeated.has_secrets:
            return not self.has_arguments
        return self.lacks_repeated_secrets

    @property
    def lacks_repeated_secrets(self) -> bool:
        """Whether its steps and its output may have secrets that `secrets` lacks."""
        repeated = self._secrets.repeated
        if self.has_arguments:
            return False
        if repeated is None:
            return self._secrets.are_expected
        return repeated.rules is None or not self._secrets.rules.issubset(repeated.rules)

    @property
    def rules(self) -> set[str]:
        """See `JobSecrets.rules`."""
        return self._secrets.rules

    @property
    def secrets(self) -> Secrets:
        return self._secrets.all

    @property
    def has_hook(self) -> bool:
        return self._hook is not None

    @property
    def parameters(self) -> Parameters:
        """The names of the job's stored arguments."""
        return self._secrets.parameters

    def is_changed_by_hook(self, field: str) -> bool:
        """Whether the hook hides a part of ``args`` or ``kwargs``."""
        return self._secrets.is_changed_by_hook(field)

    def value(self, field: str, value: Any) -> Any:
        """A field's JSON value or text, as it may be shown."""
        if self._secrets.are_missing_from_events:
            return PRINTED_ARGUMENTS
        if field == "result" and is_django_result(value):
            value = {**value, **{n: self._secrets.masked(n, value[n]) for n in ARGUMENTS}}
        if field == "result" and self._is_only_in_backend and _has_text(value):
            return NO_ARGUMENTS
        secrets = self._secrets.own if field in ARGUMENTS else self._secrets.all
        return _without(secrets, self._secrets.masked(field, value))

    @property
    def _is_only_in_backend(self) -> bool:
        """Without a job store, a worker cannot say which secrets a Celery task has returned."""
        is_unknown = self._job.state is JobState.SUCCEEDED and self.lacks_repeated_secrets
        has_secret_parameter = is_unknown and bool(self.rules - {HOOK_RULE})
        return has_secret_parameter and not keeps_jobs(self._runtime.transport)

    def argument(self, field: str) -> Any:
        """The job's ``args`` or ``kwargs``, as they may be shown."""
        value = self._secrets.arguments.get(field, NOT_JSON)
        return value if value is NOT_JSON else self.value(field, value)

    def unmasked(self, field: str, edited: Any) -> Any:
        """Edited ``args`` or ``kwargs`` as a JSON value, with the stored value in place of each
        mask. Raises `ConfigError`."""
        stored = self._secrets.arguments.get(field, NOT_JSON)
        if stored is NOT_JSON:
            return edited
        restored = with_stored_secrets(field, edited, self.argument(field), stored)
        refuse_masks(field, restored, self._secrets.names, stored)
        return restored

    def printed(self, field: str, text: str) -> str | None:
        """``args``, ``kwargs`` or ``result`` of a job whose event has them as a ``repr``. ``None``
        if the text must be hidden."""
        if self._hook is not None:
            return None
        if field in self._secrets.printed:
            return self._secrets.own.mask(self._secrets.printed[field].text)
        if self._secrets.are_missing_from_events:
            return None
        return self._secrets.all.mask(mask_printed(text, self._secrets.names).text)

    def text(self, field: str, text: str) -> str:
        """An ``error``, a ``traceback`` or a ``log`` line, as it may be shown."""
        if re.fullmatch(CIPHERTEXT_PATTERN, text):
            return NO_KEY
        text = re.sub(CIPHERTEXT_PATTERN, NO_KEY, text)
        if text and self._secrets.are_undecodable:
            return UNDECODABLE
        return str(self.value(field, text)) if text else ""

    def without_secrets(self, value: Any) -> Any:
        """Text or a JSON value, without the secrets among the job's arguments."""
        return _without(self._secrets.all, value)

    def details(self, value: Any) -> Any:
        """A JSON value that belongs to the job but is no field of the hook, such as its options."""
        return self.without_secrets(self._secrets.by_name(value))

    def with_errors(self) -> JobRecord:
        """The job with its failure and history redacted."""
        job, failure = self._job, self._job.failure
        if failure is not None:
            message = self.text("error", failure.message)
            trace = self.text("traceback", failure.traceback)
            args = tuple(self.text("error", each) for each in failure.args)
            failure = replace(failure, message=message, traceback=trace, args=args)
        history = [replace(each, detail=self._detail(each.detail)) for each in job.history]
        reason = job.dead_reason and self.without_secrets(job.dead_reason)  # a task can give any
        reason = reason and re.sub(CIPHERTEXT_PATTERN, NO_KEY, reason)
        return replace(job, failure=failure, history=tuple(history), dead_reason=reason)

    def _detail(self, text: str) -> str:
        """The text of a history entry. A success deletes the arguments that would mask it."""
        kind, _, message = text.partition(": ")
        if message and self._job.state is JobState.SUCCEEDED and self.lacks_secrets:
            return f"{kind}: {NO_ARGUMENTS}"
        return self.text("error", text)

    def progress(self, report: Report) -> Report:
        """A progress report. Its ``meta`` is JSON if it was changed."""
        if report.envelope and not self.has_arguments:
            job = replace(self._job, envelope=report.envelope)
            return Redaction(self._runtime, self._hook, job).progress(replace(report, envelope=b""))
        if self.lacks_secrets:
            state = report.state if report.state.replace("_", "").isalpha() else MASK
            return replace(report, state=state, meta=_as_json(NO_ARGUMENTS), envelope=b"")
        meta = self._payload("progress", report.meta)
        return replace(report, state=self.without_secrets(report.state), meta=meta, envelope=b"")

    def result(self, payload: Payload) -> Payload:
        """A result. It is JSON if it was changed."""
        if payload.codec == SKIPPED:
            return self._skipped(payload)
        loaded = self._secrets.loaded(payload)
        shown = self._payload("result", loaded)
        return payload if shown is loaded else shown

    def record(self) -> JobRecord:
        """The whole job."""
        result = self._job.result and self.result(self._job.result)
        held = self._job.held
        if held is not None:
            held = replace(held, limit=self.limit(held.limit))
        return replace(self.with_errors(), envelope=self._envelope(), result=result, held=held)

    def limit(self, limit: Limit) -> Limit:
        """Its key and its costs come from the arguments. One secret cost hides all costs."""
        texts = (str(cost).removesuffix(".0") for cost in limit.costs)
        costs = limit.costs if all(self._key(text) == text for text in texts) else ()
        return replace(limit, key=self._key(limit.key), costs=costs)

    def _skipped(self, payload: Payload) -> Payload:
        """The result of a skipped job has its dedup key."""
        fields = json.loads(payload.data)
        shown = {name: key and self._key(key) for name, key in fields.items()}
        return payload if shown == fields else Payload(SKIPPED, msgspec.json.encode(shown))

    def _key(self, key: str) -> str:
        """Templates fill keys from the arguments."""
        is_unreadable = self._secrets.arguments.get("args", NOT_JSON) is NOT_JSON
        return MASK if is_unreadable and self._secrets.are_expected else self._secrets.all.mask(key)

    def _payload(self, field: str, payload: Payload) -> Payload:
        """The same object if nothing in it is secret."""
        if payload.codec == ENCRYPTED:
            return payload
        if payload.codec == TEXT:
            text = self.printed(field, json.loads(payload.data))
            return _as_json(PRINTED_ARGUMENTS if text is None else text)
        value = parsed(payload)
        if value is NOT_JSON:
            return payload if self._hook is None else _as_json(NOT_JSON)
        shown = self.value(field, value)
        return payload if self._hook is None and shown == value else _as_json(shown)

    def _envelope(self) -> bytes:
        envelope = self._secrets.envelope
        if envelope is None:
            return b"" if self._hook is not None else self._unreadable_envelope()
        shown = self._with_arguments(self._with_keys(envelope))
        shown = replace(shown, headers=self._headers(envelope.headers))
        return self._job.envelope if shown == envelope else msgspec.json.encode(shown)

    def _unreadable_envelope(self) -> bytes:
        with suppress(MessageError):  # its arguments are offloaded, and out of reach
            envelope = self._with_keys(load(self._job.envelope))
            if is_stand_in(envelope) and not added_ids(envelope):
                return b""
            return msgspec.json.encode(replace(envelope, headers=self._headers(envelope.headers)))
        if self._secrets.are_expected:
            return b""
        text = self._job.envelope.decode(errors="surrogateescape")
        return self._secrets.own.mask(mask_printed(text, self._secrets.names).text).encode(
            errors="surrogateescape"
        )

    def _with_keys(self, envelope: Envelope) -> Envelope:
        unique, fair = envelope.unique, envelope.fair
        return replace(
            envelope,
            key=envelope.key and self._key(envelope.key),
            dedup=envelope.dedup and self._key(envelope.dedup),
            limits=tuple(map(self.limit, envelope.limits)),
            unique=unique and replace(unique, key=self._key(unique.key)),
            fair=fair and replace(fair, key=self._key(fair.key)),
        )

    def _with_arguments(self, envelope: Envelope) -> Envelope:
        if envelope.codec == ENCRYPTED:
            return envelope
        if envelope.codec not in (*JSON_CODECS, TEXT):
            if not (self._secrets.are_expected or self._secrets.has_reprs):
                return envelope
            hidden = msgspec.Raw(_as_json(NOT_JSON).data)
            return replace(envelope, codec=JSON, args=hidden, kwargs=hidden)
        args = self._payload("args", Payload(envelope.codec, bytes(envelope.args)))
        kwargs = self._payload("kwargs", Payload(envelope.codec, bytes(envelope.kwargs)))
        is_kept = args.codec == kwargs.codec == envelope.codec or envelope.codec == SHORTENED
        codec = envelope.codec if is_kept else JSON
        return replace(
            envelope, codec=codec, args=msgspec.Raw(args.data), kwargs=msgspec.Raw(kwargs.data)
        )

    def _headers(self, headers: dict[str, Any]) -> dict[str, Any]:
        if self._hook is not None:  # a header may hold a whole message, which the hook never sees
            return {}
        if ENCODED_BODY in headers and (self._secrets.are_expected or self._secrets.has_reprs):
            headers = {**headers, ENCODED_BODY: NOT_JSON}
        shown = self.details({name: each for name, each in headers.items() if name != REPEATED})
        return shown if isinstance(shown, dict) else {}


def _unstored(task: str, envelope: bytes) -> JobRecord:
    return JobRecord(
        id="",
        task=task,
        queue="",
        state=JobState.UNKNOWN,
        priority=0,
        attempt=1,
        deliveries=0,
        reclaims=0,
        max_deliveries=0,
        enqueued_at=0,
        visible_at=0,
        envelope=envelope,
    )


def _without(secrets: Secrets, value: Any) -> Any:
    try:
        return secrets.mask_value(value)
    except RecursionError:
        return TOO_DEEP


def _has_text(value: Any) -> bool:
    if isinstance(value, (dict, list)):
        return any(map(_has_text, value.values() if isinstance(value, dict) else value))
    return isinstance(value, str) and value != ""


def _as_json(value: Any) -> Payload:
    text = json.dumps(value, default=str, ensure_ascii=False)
    return Payload(JSON, text.encode(errors="backslashreplace"))  # a lone surrogate stays an escape
