"""Mask what a worker or a producer reports about jobs: logs, events, traces and Sentry."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property
from typing import Any, Generic, Protocol, TypeVar

import msgspec

from taskmq.base.introspection.remote_traceback import rebuild_exception
from taskmq.codec import CodecRegistry
from taskmq.errors import ConfigError, Interrupted, MessageError, PayloadUnavailable
from taskmq.jobs.dependency_inputs import inject
from taskmq.jobs.envelope import Envelope, load
from taskmq.jobs.failures import text_of, type_of
from taskmq.transport import Delivery

from .job_secrets import HOOK_FAILED, JSON_CODECS, PayloadSource
from .parameters import parameters_of
from .redaction import Redaction, load_hook

__all__ = [
    "ArgumentSource",
    "MaskedCall",
    "MaskedEnvelope",
    "MaskedGroup",
    "MaskedJob",
    "mask",
    "mask_named",
]

M = TypeVar("M")

logger = logging.getLogger("taskmq.jobs")
_warned: set[str] = set()
_is_masking: ContextVar[bool] = ContextVar("taskmq_masking", default=False)


class ArgumentSource(PayloadSource, Protocol):
    @property
    def codecs(self) -> CodecRegistry: ...

    def arguments_of(self, envelope: Envelope) -> tuple[list[Any], dict[str, Any]]: ...


class MaskedJob(Protocol):
    """A job whose secrets are found on first use."""

    @property
    def redaction(self) -> Redaction: ...


def mask(value: Any, jobs: Iterable[MaskedJob], field: str | None = None) -> Any:
    """``value`` itself if it has no secret of these jobs; otherwise a copy in which only the parts
    with a secret differ.

    The redaction hook gets it as ``field``, if that is given. If masking fails, the result is a
    note that says so: only a job's time limit is raised.
    """
    if _is_masking.get():  # a warning from the masking itself, on its way to Sentry
        return value
    token = _is_masking.set(True)
    try:
        masked = plain = _plain(value)
        for job in jobs:
            redaction = job.redaction
            masked = redaction.details(masked) if field is None else redaction.value(field, masked)
            field = None  # the hook gets it once
        return _restored(value, plain, masked)
    except Interrupted:
        raise
    except ConfigError as error:
        _warn_once(str(error))
        return HOOK_FAILED
    except Exception as error:  # such as from a user's __repr__; its message may quote a secret
        return f"(hidden: masking raised {type(error).__name__})"
    finally:
        _is_masking.reset(token)


def mask_named(name: str, value: Any, jobs: Iterable[MaskedJob]) -> Any:
    """`mask` for a value that can also be secret by its name, such as a log field."""
    masked = mask([name, value], jobs)
    return masked[1] if isinstance(masked, list) else masked


class MaskedCall:
    """A call whose arguments are Python objects."""

    def __init__(
        self, runtime: PayloadSource, task: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        self._runtime, self._call = runtime, (task, args, kwargs)

    @cached_property
    def redaction(self) -> Redaction:
        hook = load_hook(self._runtime.config)
        return Redaction.of_call(self._runtime, hook, *self._call, parameters_of)


class MaskedEnvelope:
    """An encoded job. Its ``delivery`` has the results that a workflow passes in, so the job store
    is never read."""

    def __init__(
        self, runtime: ArgumentSource, envelope: Envelope | bytes, delivery: Delivery | None = None
    ) -> None:
        self._runtime, self._envelope, self._delivery = runtime, envelope, delivery

    @cached_property
    def redaction(self) -> Redaction:
        runtime, task, data = self._runtime, "", b""
        with suppress(MessageError, PayloadUnavailable):  # then the task has not seen them either
            envelope = load(self._envelope) if isinstance(self._envelope, bytes) else self._envelope
            task = envelope.task
            data = msgspec.json.encode(msgspec.structs.replace(envelope, after=()))
            if self._delivery and any(each.into is not None for each in envelope.after):
                given = runtime.arguments_of(envelope)
                call = inject(self._delivery, envelope, runtime.codecs.decode, *given)
                return MaskedCall(runtime, task, *call).redaction
            if envelope.codec not in JSON_CODECS:
                return MaskedCall(runtime, task, *runtime.arguments_of(envelope)).redaction
        return Redaction.of_envelope(runtime, load_hook(runtime.config), task, data, parameters_of)


class MaskedGroup(Generic[M]):
    """Many jobs at the cost of one. ``members`` may grow, and ``find`` gets the new ones."""

    def __init__(
        self,
        runtime: PayloadSource,
        members: Callable[[], Iterable[M]],
        find: Callable[[set[M]], Iterable[str]],
    ) -> None:
        self._members, self._find = members, find
        self._redaction = Redaction.of_call(runtime, None, "", (), {}, parameters_of)
        self._secrets = self._redaction.secrets
        self.seen: set[M] = set()

    @property
    def redaction(self) -> Redaction:
        if new := set(self._members()) - self.seen:
            self._secrets.add(self._find(new))
            self.seen |= new
        return self._redaction


def _warn_once(problem: str) -> None:
    if problem not in _warned:
        _warned.add(problem)
        logger.warning("the logs and errors of jobs are hidden: %s", problem)


def _plain(value: Any) -> Any:
    """A JSON value, with the ``repr`` of other objects."""
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, Mapping):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return [_plain(item) for item in value]
    if isinstance(value, BaseException):  # a formatter may print any of these
        return [text_of(value), "".join(traceback.format_exception(value)), repr(value)]
    return repr(value)


def _restored(value: Any, plain: Any, masked: Any) -> Any:
    """``masked``, with the objects of ``value`` wherever it equals ``plain``."""
    if masked is plain or masked == plain:
        return value
    if isinstance(value, Mapping) and isinstance(masked, dict):
        keys = {str(key): key for key in value}
        return {
            keys.get(name, name): _restored(value[keys[name]], plain[name], item)
            if name in keys
            else item
            for name, item in masked.items()
        }
    if isinstance(value, (list, tuple)) and isinstance(masked, list):
        items = map(_restored, value, plain, masked)
        return tuple(items) if isinstance(value, tuple) else list(items)
    if isinstance(value, BaseException) and isinstance(masked, list):
        return rebuild_exception(type_of(value), masked[0], masked[1])
    return masked
