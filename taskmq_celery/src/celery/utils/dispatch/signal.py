"""Signals: named points in a program to which receivers can be connected.

>>> @task_success.connect(sender="proj.tasks.add")
... def added(sender=None, result=None, **kwargs): ...

Receivers are held weakly unless ``weak=False``; bound methods too. A receiver must take keyword
arguments. Its exceptions are logged and never reach the sender.
"""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable, Iterable
from functools import partial, wraps
from inspect import Parameter
from types import MethodType
from typing import Any, NamedTuple

from kombu.utils.functional import retry_over_time

from celery._state import known_settings
from celery.local import Proxy
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.introspection.signatures import signature_of

__all__ = ("Signal",)

logger = logging.getLogger(__name__)

Receiver = Callable[..., Any]
Key = tuple[Any, Any]

NONE_ID = id(None)
"""The sender's key in ``Signal.receivers``, for a receiver that listens to every sender."""
RETRY_SLEEP = 1.0
MAX_RETRY_SLEEP = 30.0
OWN_PACKAGES = ("celery.", "taskmq.", "taskmq_celery.")


class _Method(NamedTuple):
    """The identity of a receiver that is a bound method."""

    owner: int
    function: int


class Signal:
    """A signal. ``providing_args`` documents the keywords that are sent besides ``sender``.

    Connecting and sending are thread-safe. ``receivers`` is updated in place, atomically, and
    `send` iterates over a copy without a lock.
    """

    def __init__(
        self,
        providing_args: Iterable[str] | None = None,
        use_caching: bool = False,
        name: str | None = None,
    ) -> None:
        self.receivers: list[tuple[Key, Any]] = []
        self.providing_args = set(providing_args or ())
        self.use_caching = use_caching
        self.name = name
        self.lock = threading.Lock()

    def connect(self, *args: Any, **kwargs: Any) -> Any:
        """Connect a receiver. Also usable as a decorator, with or without arguments.

        ``sender`` restricts it to one sender; a task's name matches the task. ``weak=False`` keeps
        the receiver alive. ``dispatch_uid`` prevents duplicates of a receiver that is recreated
        each time. ``retry=True`` retries it until it succeeds.
        """
        if "receiver" in kwargs or (args and callable(args[0])):
            return self._connect(*args, **kwargs)
        return partial(self._connect, **{**dict(zip(("sender",), args, strict=False)), **kwargs})

    def _connect(
        self,
        receiver: Receiver,
        sender: Any = None,
        weak: bool = True,
        dispatch_uid: Any = None,
        retry: bool = False,
    ) -> Receiver:
        _require_keywords(receiver)
        key = _make_lookup_key(receiver, sender, dispatch_uid)
        held: Any = receiver
        if retry:
            held, weak = _with_retries(receiver), False
        if weak:
            held = _weak(receiver)
        with self.lock:
            alive = _alive(self.receivers or [])
            if all(known != key for known, _ in alive):
                alive.append((key, held))
            self._set_receivers(alive)
        return held if retry else receiver

    def disconnect(
        self,
        receiver: Receiver | None = None,
        sender: Any = None,
        weak: bool | None = None,
        dispatch_uid: Any = None,
    ) -> bool:
        """Disconnect a receiver, and return whether it was connected."""
        key = _make_lookup_key(receiver, sender, dispatch_uid)
        with self.lock:
            alive = _alive(self.receivers or [])
            remaining = [each for each in alive if each[0] != key]
            self._set_receivers(remaining)
        return len(remaining) < len(alive)

    def has_listeners(self, sender: Any = None) -> bool:
        """Whether any receiver is connected for this sender."""
        return bool(self.receivers) and bool(self._live_receivers(sender))

    def send(self, sender: Any, **named: Any) -> list[tuple[Receiver, Any]]:
        """Call every receiver that listens to ``sender``, in the order of connection.

        Returns ``(receiver, response)`` pairs. If a receiver raises, the exception is logged and
        becomes its response.
        """
        if not self.receivers:
            return []
        responses = []
        for receiver in self._live_receivers(sender):
            try:
                response = receiver(signal=self, sender=sender, **named)
            except Exception as error:
                response = error
                if not hasattr(error, "__traceback__"):
                    raise
                logger.exception("Signal handler %r raised: %r", receiver, error)
            responses.append((receiver, response))
        return responses

    def send_robust(self, sender: Any, **named: Any) -> list[tuple[Receiver, Any]]:
        """The same as `send`, which never raises."""
        return self.send(sender, **named)

    def _set_receivers(self, receivers: list[tuple[Key, Any]]) -> None:
        """Replace the receivers in place, since other code may hold the list. Requires the lock."""
        if self.receivers is None:
            self.receivers = []
        self.receivers[:] = receivers

    def _live_receivers(self, sender: Any) -> list[Receiver]:
        wanted = {NONE_ID, _make_id(sender)}
        found, methods, has_dead = [], [], False
        for (identity, sender_key), held in list(self.receivers or ()):
            receiver = _dereference(held)
            if receiver is None:
                has_dead = True
            elif sender_key in wanted:
                found.append(receiver)
                if type(identity) is _Method:
                    methods.append(((identity.function, sender_key), receiver))
        if has_dead:
            with self.lock:
                self._set_receivers(_alive(self.receivers or []))
        return _without_repeated_methods(found, methods) if len(methods) > 1 else found

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.providing_args, self.use_caching, self.name)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.name} providing_args={self.providing_args!r}>"

    __str__ = __repr__


def _make_lookup_key(receiver: Receiver | None, sender: Any, dispatch_uid: Any) -> Key:
    if dispatch_uid:
        return dispatch_uid, _make_id(sender)
    receiver = getattr(receiver, "persistent", receiver)
    owner = getattr(receiver, "__self__", None)
    function = getattr(receiver, "__func__", None)
    identity = id(receiver) if function is None else _Method(id(owner), id(function))
    return identity, _make_id(sender)


def _without_repeated_methods(
    receivers: list[Receiver], methods: list[tuple[Key, Receiver]]
) -> list[Receiver]:
    """Celery 5.6 takes a method of a second instance for the receiver that it has already."""
    first = dict(reversed(methods))
    repeated = [
        method
        for key, method in methods
        if first[key] is not method and not method.__module__.startswith(OWN_PACKAGES)
    ]
    if repeated and follows_5_6(known_settings, Choice.METHOD_RECEIVERS):
        return [each for each in receivers if not any(each is method for method in repeated)]
    return receivers


def _make_id(sender: Any) -> Any:
    """The key that identifies a sender. A task, its proxy and its name share a key, as do an app
    and its proxy. The spec tells a native task, which may not have found its app yet.

    Programs that edit ``Signal.receivers`` import this function and `NONE_ID`.
    """
    if isinstance(sender, (str, bytes)):
        return sender
    if isinstance(sender, Proxy):
        sender = sender._get_current_object()
    if sender is not None and (
        hasattr(sender, "apply_async") or hasattr(type(sender), "_taskmq_spec")
    ):
        return sender.name
    return id(sender.__func__ if isinstance(sender, MethodType) else sender)


def _require_keywords(receiver: Receiver) -> None:
    if not callable(receiver):
        raise TypeError(f"a signal receiver must be callable, got {receiver!r}")
    try:
        parameters = signature_of(receiver).parameters.values()
    except (TypeError, ValueError):  # a builtin without a signature cannot be checked
        return
    if not any(p.kind is Parameter.VAR_KEYWORD for p in parameters):
        raise ValueError("Signal receiver must accept keyword arguments.")


def _with_retries(receiver: Receiver) -> Receiver:
    @wraps(receiver)
    def call_until_done(*args: Any, **kwargs: Any) -> Any:
        def report(error: Exception, intervals: Any, retries: int) -> float:
            logger.warning("Signal handler %r failed, will be called again: %r", receiver, error)
            return float(next(intervals))

        return retry_over_time(
            receiver,
            Exception,
            args,
            kwargs,
            report,
            interval_start=RETRY_SLEEP,
            interval_max=MAX_RETRY_SLEEP,
        )

    call_until_done.persistent = receiver  # type: ignore[attr-defined]  # the wrapped receiver
    return call_until_done


def _weak(receiver: Receiver) -> Any:
    if hasattr(receiver, "__self__") and hasattr(receiver, "__func__"):
        return weakref.WeakMethod(receiver)
    return weakref.ref(receiver)


def _dereference(held: Any) -> Receiver | None:
    found: Receiver | None = held() if isinstance(held, weakref.ReferenceType) else held
    return found


def _alive(receivers: list[tuple[Key, Any]]) -> list[tuple[Key, Any]]:
    return [each for each in receivers if _dereference(each[1]) is not None]
