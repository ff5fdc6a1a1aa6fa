"""Compare a job's arguments with the values that a program has passed to `taskmq.App.jobs`.

This sees secrets and calls the app's codecs. Text from a viewer goes through
`taskmq.admin.job_rows.ArgumentFilter` instead, which does neither.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from inspect import Parameter
from typing import TYPE_CHECKING

from taskmq.admin.masking.parameters import parameters_of, signature_of_task
from taskmq.admin.masking.redaction import ENCODED_BODY
from taskmq.admin.named_search import by_name, is_same_value
from taskmq.base.validation import nearest
from taskmq.codec import Payload
from taskmq.errors import ConfigError, DecodeError, MessageError
from taskmq.jobs.envelope import has_arguments, load
from taskmq.records import JobRecord

if TYPE_CHECKING:
    from .runtime import Runtime

__all__ = ["ArgumentMatch"]


class ArgumentMatch:
    """Tests the jobs of one task."""

    def __init__(self, runtime: Runtime, task: str, wanted: Mapping[str, object]) -> None:
        self._runtime, self._task = runtime, task
        self._parameters, signature = parameters_of(runtime, task), signature_of_task(runtime, task)
        self._is_known = signature is not None
        declared = [] if signature is None else list(signature.parameters.values())
        self._defaults = {p.name: p.default for p in declared if p.default is not Parameter.empty}
        takes_any = signature is None or any(p.kind is Parameter.VAR_KEYWORD for p in declared)
        self._missing = [] if takes_any else [n for n in wanted if n not in self._parameters.names]
        own = runtime.tasks.find(task)
        self._convert = None if own is None else own._taskmq_spec.converter
        self._wanted = {name: list(self._forms(name, value)) for name, value in wanted.items()}

    def check_names(self) -> None:
        """Raise `ConfigError` for a name that no call of the task can have."""
        if self._missing:
            name, names = self._missing[0], self._parameters.names
            raise ConfigError(
                f"task {self._task!r} takes ({', '.join(names)}), and has no parameter "
                f"{name!r}{nearest(name, names)}"
            )

    def __call__(self, job: JobRecord) -> bool:
        """Raises `MessageError` if that cannot be told, and `PayloadUnavailable`."""
        if self._missing:
            return False
        envelope = load(job.envelope) if job.envelope else None
        if envelope is None or not has_arguments(envelope):
            raise DecodeError("its arguments were not kept (see keep_arguments)")
        if ENCODED_BODY in envelope.headers:
            raise DecodeError("it is a Celery message whose arguments are not JSON")
        args, kwargs = self._runtime.arguments_of(envelope)
        # The results of dependencies are not part of the call, but they replace the defaults.
        inputs = {each.into for each in envelope.after}
        positions = {each for each in inputs if isinstance(each, int)}
        inputs |= set(map(self._parameters.name_at, positions))
        passed = self._parameters.without(positions)
        values = {name: value for name, value in self._defaults.items() if name not in inputs}
        if passed.rest:
            values[passed.rest] = args[len(passed.positional) :]
        values |= by_name(passed.positional, args, kwargs)
        present = self._wanted.keys() & values.keys()
        if not all(self._is_wanted(name, values[name]) for name in present):
            return False
        if len(present) < len(self._wanted) and args and not self._is_known:
            raise DecodeError(
                f"this app has no task {self._task!r}, so its positional arguments have no names; "
                "import the task"
            )
        return len(present) == len(self._wanted)

    def _is_wanted(self, name: str, value: object) -> bool:
        return any(map(is_same_value, self._forms(name, value), self._wanted[name]))

    def _forms(self, name: str, value: object) -> Iterator[object]:
        """A value as it is, as JSON, and as the task receives it. Each form tells equal values that
        another misses: objects without ``__eq__``, or one instant in two time zones."""
        yield value
        codecs = self._runtime.codecs
        with suppress(MessageError):  # it needs a custom codec, or does not fit its annotation
            codec, (data,) = codecs.encode_untagged((value,))
            payload = Payload(codec, data)
            yield codecs.load_json(data)
            if self._convert is not None:
                yield self._convert((), {name: codecs.decode(payload)})[1][name]
