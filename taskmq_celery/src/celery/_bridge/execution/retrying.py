"""Build the signature of a retry from the current request."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar
from copy import deepcopy
from typing import TYPE_CHECKING, Any

from taskmq.base.introspection import signatures
from taskmq_celery.execution.request_state import ADDITIONS

if TYPE_CHECKING:
    from celery.canvas import Signature

__all__ = ("detach_arguments", "options_of", "retry_signature", "signature_of")

X_DEATH_HEADERS = frozenset(
    {
        "x-death",
        *(
            f"x-{which}-death-{field}"
            for which in ("first", "last")
            for field in ("exchange", "queue", "reason")
        ),
    }
)
"""The headers that RabbitMQ adds to a dead-lettered message."""

POSITIONAL = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


_is_retry: ContextVar[bool] = ContextVar("is_retry", default=False)


def retry_signature(task: Any, request: Any, *args: Any, **options: Any) -> Signature:
    """Call ``signature_from_request`` for a retry, which leaves a native job in its workflow."""
    token = _is_retry.set(True)
    try:
        signature: Signature = task.signature_from_request(request, *args, **options)
    finally:
        _is_retry.reset(token)
    return signature


def signature_of(
    task: Any, request: Any, args: Any, kwargs: Any, queue: Any, extra: Mapping[str, Any]
) -> Signature:
    """A signature that repeats the run of ``request``. Explicit arguments and the options in
    ``extra`` override the request's."""
    if ADDITIONS in vars(request) and not _is_retry.get():
        from .resuming import resuming_options  # loads the engine

        options = resuming_options(
            task.app, request, lambda rest: options_of(request, queue, {**rest, **extra})
        )
    else:
        options = options_of(request, queue, extra)
    args, kwargs = _arguments(task, request, args, kwargs)
    signature: Signature = task.signature(args, kwargs, **options)
    return signature


def options_of(request: Any, queue: Any, extra: Mapping[str, Any]) -> dict[str, Any]:
    """The options that repeat the run of ``request``, with its destination."""
    options = {**request.as_execution_options(), **extra, "ignore_result": request.ignore_result}
    if options.get("headers"):
        # RabbitMQ would treat the retry as a dead-letter cycle.
        options["headers"] = {
            name: value for name, value in options["headers"].items() if name not in X_DEATH_HEADERS
        }
    info = request.delivery_info or {}
    if info.get("priority") is not None:
        options.setdefault("priority", info["priority"])
    if queue:
        options["queue"] = queue
    elif info.get("exchange"):
        options.setdefault("exchange", info["exchange"])
        options.setdefault("routing_key", info.get("routing_key"))
    elif info.get("routing_key"):
        options.setdefault("queue", info["routing_key"])
    return options


def _arguments(task: Any, request: Any, args: Any, kwargs: Any) -> tuple[Any, Any]:
    """The arguments of the retry: the given ones, or else the current ones. No parameter gets a
    value from both."""
    if (args is None) == (kwargs is None):
        return (request.args, request.kwargs) if args is None else (args, kwargs)
    try:
        parameters = list(signatures.signature_of(task.run).parameters.values())
    except (TypeError, ValueError):  # the function's signature is unknown
        parameters = []
    positional = [parameter for parameter in parameters if parameter.kind in POSITIONAL]
    by_keyword_too = POSITIONAL[1]
    if kwargs is None:
        filled = {
            parameter.name
            for parameter in positional[: len(args)]
            if parameter.kind == by_keyword_too
        }
        kwargs = {name: v for name, v in (request.kwargs or {}).items() if name not in filled}
        return args, kwargs
    new_args, new_kwargs = list(request.args or ()), dict(kwargs)
    for index, parameter in enumerate(positional[: len(new_args)]):
        if parameter.kind == by_keyword_too and parameter.name in new_kwargs:
            new_args[index] = new_kwargs.pop(parameter.name)
    return tuple(new_args), new_kwargs


def detach_arguments(retry: Signature) -> None:
    """Keep later changes of the request, as in a ``finally`` block, out of a retry."""
    for owner, name in ((retry, "args"), (retry, "kwargs"), (retry.options, "headers")):
        with suppress(Exception):  # some serializable objects cannot be copied
            owner[name] = deepcopy(owner[name])
