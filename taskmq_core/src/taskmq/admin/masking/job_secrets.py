"""Find the secrets among a job's arguments: by name, in URLs, by reprs, and by the hook."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import cached_property, partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from taskmq.codec import Payload
from taskmq.codec.exact_numbers import load_exact
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import Interrupted, TaskmqError
from taskmq.jobs import kept_arguments
from taskmq.jobs.argument_reprs import REPR_KEYS, reprs_of
from taskmq.jobs.envelope import SHORTENED, Envelope, load
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport.documents.added_jobs import is_stand_in
from taskmq.transport.documents.repeated_secrets import RepeatedSecrets, repeated_by, repeated_in
from taskmq.transport.event_source import TEXT, UNKNOWN

if TYPE_CHECKING:
    from taskmq.payloads import Offload

from .by_name import NameMasking
from .declared_parameters import StoreOwner, parameters_for_display
from .mapped_calls import ITEMS, MAPPING_TASKS, mask_items
from .names import SecretNames
from .parameters import UNNAMED, Parameters, all_parameter_names
from .reprs import Printed, hides_values, mask_omitted, mask_printed
from .secrets import MASK, Secrets, credentials_in, leaves

__all__ = [
    "ARGUMENTS",
    "HOOK_FAILED",
    "HOOK_RULE",
    "JSON_CODECS",
    "NOT_JSON",
    "JobSecrets",
    "ParameterLookup",
    "PayloadSource",
    "Redact",
    "is_django_result",
    "json_arguments",
    "parsed",
    "payloads_of",
]

logger = logging.getLogger("taskmq.web")

Redact = Callable[[str, str, Any], Any]
"""``redact(task, field, value)`` returns the value to show."""
ParameterLookup = Callable[[StoreOwner, str], Parameters]
"""Finds the parameters of a task by its name."""

JSON_CODECS = kept_arguments.JSON_CODECS | {SHORTENED}
ARGUMENTS = ("args", "kwargs")
DJANGO_RESULT = {"return_value", *ARGUMENTS}
"""The keys of a ``django.tasks`` result, which repeats the job's arguments."""
MAX_CREDENTIALS = 20
"""So many credentials of URL arguments are also looked for outside URLs. Each costs a search."""
HOOK_FAILED = "(hidden: the redaction hook failed)"
HOOK_RULE = "(hook)"
NOT_JSON = "(hidden: only JSON can be redacted)"
TOO_DEEP = "(hidden: nested too deeply to be masked)"


class PayloadSource(StoreOwner, Protocol):
    """The parts of `taskmq.App` that masking needs."""

    @property
    def offload(self) -> Offload | None: ...

    def fetch(self, envelope: Envelope) -> Envelope: ...


class JobSecrets:
    """Reads one job's arguments once, and applies the rules to them."""

    def __init__(
        self,
        runtime: PayloadSource,
        hook: Redact | None,
        job: JobRecord,
        given: Mapping[str, Any] | None = None,
        parameters: ParameterLookup = parameters_for_display,
    ) -> None:
        """``given`` has ``args`` and ``kwargs`` as JSON values, in place of the job's own."""
        self._runtime, self._hook, self._job, self._given = runtime, hook, job, given
        self._lookup, self._parameters_of = parameters, partial(parameters, runtime)

    @cached_property
    def names(self) -> SecretNames:
        return SecretNames(self._extra_names)

    @property
    def _extra_names(self) -> tuple[str, ...]:
        return (*self._runtime.config.secret_names, *self._declared.secret_names)

    @cached_property
    def envelope(self) -> Envelope | None:
        """With offloaded arguments loaded."""
        try:
            envelope = load(self._job.envelope)
            if is_stand_in(envelope):
                return None
            return self._runtime.fetch(envelope) if envelope.codec == OFFLOADED else envelope
        except TaskmqError:  # deleted after a success, damaged, or out of reach
            return None

    @cached_property
    def arguments(self) -> Mapping[str, Any]:
        """``args`` and ``kwargs``, unmasked; empty if they are gone."""
        if self._given is not None:
            return self._given
        if self.envelope is not None:
            return {name: parsed(each) for name, each in payloads_of(self.envelope).items()}
        result: Any = None if self._job.result is None else parsed(self.loaded(self._job.result))
        return {name: result[name] for name in ARGUMENTS} if is_django_result(result) else {}

    @cached_property
    def printed(self) -> dict[str, Printed]:
        """The arguments that an event has reported only as text, masked by name."""
        if self.envelope is None or self.envelope.codec != TEXT:
            return {}
        texts = {name: json.loads(each.data) for name, each in payloads_of(self.envelope).items()}
        names = self.names
        if self._job.task in MAPPING_TASKS and self._secret_parameters:
            names = SecretNames((*self._extra_names, ITEMS))
        return {
            name: mask_printed(text, names, self.parameters if name == "args" else None)
            for name, text in texts.items()
            if text is not None
        }

    @cached_property
    def are_expected(self) -> bool:
        """Whether there is a hook, or the task has or may have a parameter with a secret name."""
        return self._hook is not None or bool(self._secret_parameters)

    @cached_property
    def rules(self) -> set[str]:
        """The known reasons to expect secrets: parameter names, and the hook."""
        return (self._secret_parameters - {UNNAMED}) | ({HOOK_RULE} if self._hook else set())

    @cached_property
    def repeated(self) -> RepeatedSecrets | None:
        """What the worker found when the job succeeded."""
        return repeated_in(self._job.envelope)

    @cached_property
    def are_missing_from_events(self) -> bool:
        """Whether the job is known from events that may have left out a secret."""
        if self.envelope is None or self.envelope.codec != TEXT:
            return False
        if self._hook is not None:
            return True
        texts = self.printed.values()
        is_partial = not texts or any("..." in each.text for each in texts)
        return is_partial and bool(self._secret_parameters.difference(*(t.names for t in texts)))

    @cached_property
    def has_reprs(self) -> bool:
        return self.envelope is not None and bool(reprs_of(self.envelope.headers))

    @cached_property
    def own(self) -> Secrets:
        """The secret values among the stored arguments."""
        return Secrets(self._own_values, self.names)

    @cached_property
    def all(self) -> Secrets:
        """`own`, the credentials of URL arguments, the secrets among the results that a workflow
        passes in, and those that the job has repeated before its arguments were deleted."""
        texts = [each.text for each in self.printed.values()]
        others = {*self._in_urls([*self.arguments.values(), texts]), *self._in_inputs()}
        if self._job.state is JobState.SUCCEEDED:
            others |= repeated_by(self._runtime.transport, [self._job])
        return Secrets(self._own_values | others, self.names) if others else self.own

    @cached_property
    def are_undecodable(self) -> bool:
        """Whether the task has a secret parameter and a custom codec. Pages and commands do not
        call such a codec, because it may unpickle."""
        envelope = self.envelope if self._given is None else None
        is_encoded = envelope is not None and envelope.codec not in (*JSON_CODECS, TEXT)
        return is_encoded and bool(self._secret_parameters)

    def masked(self, field: str, value: Any) -> Any:
        """A field's JSON value or text after the hook and the masking by name."""
        try:
            return self._by_rules(field, self._hooked(field, value), set())
        except RecursionError:
            return TOO_DEEP

    def by_name(self, value: Any) -> Any:
        """A JSON value that the hook does not get."""
        try:
            return NameMasking(self._parameters_of, self.names).value(value)
        except RecursionError:
            return TOO_DEEP

    def is_changed_by_hook(self, field: str) -> bool:
        """For ``args`` or ``kwargs``."""
        value = self.arguments.get(field)
        return self._hook is not None and bool(self._hooked(field, value) != value)

    def loaded(self, result: Payload) -> Payload:
        """A result, from the payload store if it is offloaded and within reach."""
        if result.codec == OFFLOADED and self._runtime.offload is not None:
            with suppress(TaskmqError):
                return self._runtime.offload.fetch_result(result)
        return result

    @cached_property
    def _declared(self) -> Parameters:
        return self._parameters_of(self._job.task)

    @cached_property
    def parameters(self) -> Parameters:
        """Those of the stored arguments, without the positions that dependencies fill."""
        after = () if self.envelope is None else self.envelope.after
        return self._declared.without({each.into for each in after if isinstance(each.into, int)})

    @cached_property
    def _secret_parameters(self) -> set[str]:
        """A job whose task is unknown may belong to any task, and a map may call any."""
        is_unknown = self._job.task in (UNKNOWN, *MAPPING_TASKS)
        of_any = all_parameter_names(self._runtime) if is_unknown else ()
        names = of_any or (*self._declared.names, self._declared.rest)
        return {name for name in names if name in self.names}

    @cached_property
    def _hiding_reprs(self) -> dict[str, str]:
        reprs = {} if self.envelope is None else reprs_of(self.envelope.headers)
        return {
            field: reprs[key]
            for field, key in REPR_KEYS.items()
            if key in reprs and hides_values(reprs[key], self.arguments[field])
        }

    @cached_property
    def _own_values(self) -> set[str]:
        found = {value for each in self.printed.values() for value in each.values}
        for field, value in self.arguments.items():
            with suppress(RecursionError):
                found |= self._removed(value, self._hooked(field, value))
                self._by_rules(field, value, found)
        return found - {NOT_JSON}

    def _by_rules(self, field: str, value: Any, found: set[str]) -> Any:
        masking = NameMasking(self._parameters_of, self.names)
        if field in ARGUMENTS and field in self._hiding_reprs:
            value = mask_omitted(self._hiding_reprs[field], value, found)
        if field == "kwargs":
            value = masking.mapped_items(self._job.task, value)
        is_args = field == "args"
        value = masking.positional(self.parameters, value) if is_args else masking.value(value)
        found |= masking.found
        return value

    def _hooked(self, field: str, value: Any) -> Any:
        """The hook also gets positional arguments among the ``kwargs``, under their names."""
        if self._hook is not None and field == "kwargs":
            value = mask_items(self._job.task, value, self._hook_for_args_of)
        shown = self._filtered(field, value)
        if self._hook is None or field != "args" or not isinstance(value, list):
            return shown
        named = dict(zip(self.parameters.positional, value, strict=False))
        if not named or not isinstance(shown, (list, tuple)):
            return shown
        kwargs = self.arguments.get("kwargs")
        kept = self._filtered("kwargs", {**(kwargs if isinstance(kwargs, dict) else {}), **named})
        kept = kept if isinstance(kept, Mapping) else {}
        changed = {n for n, name in enumerate(named) if kept.get(name, MASK) != value[n]}
        if len(shown) != len(value):  # the hook has moved them, so positions say nothing
            hidden = [value[n] for n in changed]
            return [MASK if item in hidden else item for item in shown]
        names = list(named)
        return [
            kept.get(names[n], MASK) if n in changed and item == value[n] else item
            for n, item in enumerate(shown)
        ]

    def _hook_for_args_of(self, task: str) -> Callable[[Any], Any]:
        job = replace(self._job, task=task, envelope=b"")
        call = JobSecrets(self._runtime, self._hook, job, {}, self._lookup)
        return partial(call._hooked, "args")

    def _filtered(self, field: str, value: Any, task: str | None = None) -> Any:
        if self._hook is None:
            return value
        try:
            return self._hook(task or self._job.task, field, deepcopy(value))
        except Interrupted:  # the time limit of a job that is logging
            raise
        except Exception as error:  # its message may quote the secret
            logger.warning("The redaction hook raised %s for %s", type(error).__name__, field)
            return HOOK_FAILED

    @staticmethod
    def _removed(before: Any, after: Any) -> set[str]:
        return set() if after is before else set(leaves(before)) - set(leaves(after))

    def _in_urls(self, value: Any) -> Iterator[str]:
        with suppress(RecursionError):
            for each in islice(dict.fromkeys(credentials_in(value, self.names)), MAX_CREDENTIALS):
                yield from (each, unquote(each))

    def _in_inputs(self) -> Iterator[str]:
        after = () if self.envelope is None else self.envelope.after
        inputs = [each for each in after if each.into is not None]
        sources = self._runtime.transport.get([each.job for each in inputs]) if inputs else []
        if sources:
            yield from repeated_by(self._runtime.transport, sources)
        masking = NameMasking(self._parameters_of, self.names)
        for dependency, source in zip(inputs, sources, strict=True):
            if source is None or source.result is None:
                continue
            result, into = parsed(self.loaded(source.result)), dependency.into
            value = [result] if dependency.collect else result
            name = self._declared.name_at(into) if isinstance(into, int) else into
            with suppress(RecursionError):
                masking.named(name, value)
                yield from self._in_urls(value)
                yield from self._removed(result, self._filtered("result", result, source.task))
                if name:
                    yield from self._removed_by_hook("kwargs", {name: value})
                if isinstance(into, int):
                    given = self.arguments["args"]
                    padded = [*(given if isinstance(given, list) else ()), *[None] * into]
                    yield from self._removed_by_hook("args", [*padded[:into], value])
        yield from masking.found - {NOT_JSON}

    def _removed_by_hook(self, field: str, value: Any) -> set[str]:
        return self._removed(value, self._filtered(field, value))


def is_django_result(value: Any) -> bool:
    return isinstance(value, dict) and DJANGO_RESULT.issubset(value)


def json_arguments(args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
    """``args`` and ``kwargs`` as JSON values, with the ``repr`` of unknown objects."""
    arguments = {"args": list(args), "kwargs": dict(kwargs)}
    try:
        plain = msgspec.to_builtins(arguments, builtin_types=(bytes,), enc_hook=repr)
    except (TypeError, ValueError, OverflowError):  # such as a tuple as a dict key
        plain = arguments
    return dict(json.loads(json.dumps(plain, default=_printed, skipkeys=True)))


def _printed(value: object) -> str:
    """Bytes as a task would log them, since their base64 would mask nothing."""
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else repr(value)


def payloads_of(envelope: Envelope) -> dict[str, Payload]:
    parts = zip(ARGUMENTS, (envelope.args, envelope.kwargs), strict=True)
    return {name: Payload(envelope.codec, bytes(data)) for name, data in parts}


def parsed(payload: Payload) -> Any:
    """The JSON value, or `NOT_JSON`."""
    try:
        return load_exact(payload.data) if payload.codec in JSON_CODECS else NOT_JSON
    except (ValueError, RecursionError):
        return NOT_JSON
