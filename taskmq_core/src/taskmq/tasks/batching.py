"""Batch tasks: one call of a function handles the items of many jobs."""

from __future__ import annotations

import functools
import inspect
import operator
import typing
from collections.abc import Callable, Coroutine, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, overload

from taskmq.base.durations import Duration
from taskmq.base.introspection.annotations import Derived, is_union
from taskmq.base.introspection.signatures import signature_of
from taskmq.base.units import to_seconds
from taskmq.base.validation import count, not_negative
from taskmq.errors import ConfigError, ControlSignal

from .context import TaskContext, active_context, current_task

if TYPE_CHECKING:
    from .task import Task

__all__ = [
    "BatchCall",
    "BatchPolicy",
    "active_batch",
    "batch",
    "batch_policy_of",
    "current_batch",
    "current_jobs",
    "declared_batch_policy",
]

T = TypeVar("T")
R = TypeVar("R")

_POLICY = "_taskmq_batch_policy"
"""Set on the decorated function. `functools.wraps` copies it to further decorators."""


@dataclass(frozen=True, slots=True)
class BatchPolicy:
    """A call gets at most ``size`` items; an item waits at most ``wait`` seconds for others."""

    size: int
    wait: float
    same_headers: tuple[str, ...] | None = None


@dataclass(slots=True)
class BatchCall:
    """One call for several jobs. The executor calls the task with the first item only, so that a
    base class and decorators wrap the call once; the function then gets all ``items``."""

    context: TaskContext
    jobs: Sequence[TaskContext]
    items: list[Any]
    duplicates: Sequence[TaskContext] = ()
    """Jobs without an item: each shares the item of an earlier job with its unique key."""
    has_started: bool = False
    results: Sequence[Any] | None = None
    """One value or exception for each item, once the function has returned."""


active_batch: ContextVar[BatchCall | None] = ContextVar("taskmq_batch", default=None)


class BatchDecorator(Protocol):
    """Turns a function of many items into a function of one, which ``@app.task`` takes."""

    @overload
    def __call__(
        self, function: Callable[[list[T]], Coroutine[Any, Any, None]], /
    ) -> Callable[[T], Coroutine[Any, Any, None]]: ...

    @overload
    def __call__(
        self,
        function: Callable[[list[T]], Coroutine[Any, Any, Sequence[R | Exception | BaseException]]],
        /,
    ) -> Callable[[T], Coroutine[Any, Any, R]]: ...

    @overload
    def __call__(self, function: Callable[[list[T]], None], /) -> Callable[[T], None]: ...

    @overload
    def __call__(
        self, function: Callable[[list[T]], Sequence[R | Exception | BaseException]], /
    ) -> Callable[[T], R]: ...


def batch(
    size: int, *, wait: Duration = 0.1, same_headers: Sequence[str] | None = None
) -> BatchDecorator:
    """Let one call handle up to ``size`` jobs, which wait at most ``wait`` seconds for each other.

    >>> @app.task(retry="default")
    ... @batch(100, wait=0.5)
    ... def insert(rows: list[Row]) -> list[int | Exception]: ...
    >>> insert.delay(row).get()

    Each job has one item. The function returns ``None``, or one entry for each item, in order: the
    job's result, or an exception that fails only this job. If the call raises, times out or loses
    its process, each job runs again alone, and that costs no attempt. Raises `ConfigError`.

    The jobs of a call have equal values for ``same_headers``. The default is all headers if the app
    has its own middleware for runs, which wraps the call for the first job only, and else none.
    """
    given: object = size
    if callable(given):
        raise ConfigError("@batch needs a size, such as @batch(100)")
    count("the size of a batch", size)
    seconds = to_seconds("the wait of a batch", wait)
    not_negative("the wait of a batch", seconds)
    policy = BatchPolicy(size, seconds, _header_names(same_headers))

    def decorate(function: Any, /) -> Any:
        signature = _item_signature(function)
        is_async = inspect.iscoroutinefunction(function)
        wrapper = functools.wraps(function)((_awaiting if is_async else _calling)(function))
        vars(wrapper).update({"__signature__": signature, _POLICY: policy})
        return wrapper

    return decorate


def _header_names(names: object) -> tuple[str, ...] | None:
    if names is None:
        return None
    if not isinstance(names, list | tuple) or not all(isinstance(each, str) for each in names):
        raise ConfigError(
            f"same_headers of @batch must be a list of names such as ['tenant'], got {names!r}"
        )
    return tuple(names)


def current_batch() -> Sequence[TaskContext]:
    """The context of each job in the running call, in the order of the items. Raises `TaskmqError`
    outside a task."""
    call = _current_call()
    return [current_task()] if call is None else call.jobs


def current_jobs(context: TaskContext) -> Sequence[TaskContext]:
    """All jobs that run together with ``context``, including duplicates."""
    call = active_batch.get()
    return [context] if call is None else [*call.jobs, *call.duplicates]


def batch_policy_of(task: Task[..., Any]) -> BatchPolicy | None:
    """The task's batch policy, or ``None`` if it is not a batch task."""
    return declared_batch_policy(task._taskmq_spec.function)


def declared_batch_policy(function: object) -> BatchPolicy | None:
    """The policy that `batch` has given a function, under any further decorators."""
    policy = getattr(function, _POLICY, None)
    return policy if isinstance(policy, BatchPolicy) else None


def _current_call() -> BatchCall | None:
    call = active_batch.get()
    return call if call is not None and call.context is active_context.get() else None


def _calling(function: Callable[..., Any]) -> Callable[..., Any]:
    def call_with_items(item: Any, **injected: Any) -> Any:
        call = _start_call()
        return _finish(function, call, function(_items(call, item), **injected))

    return call_with_items


def _awaiting(function: Callable[..., Any]) -> Callable[..., Any]:
    async def await_with_items(item: Any, **injected: Any) -> Any:
        call = _start_call()
        return _finish(function, call, await function(_items(call, item), **injected))

    return await_with_items


def _start_call() -> BatchCall | None:
    """The executor's call; ``None`` for a job that runs alone, and for a direct call."""
    if (context := active_context.get()) is not None:
        context.is_batch = True
    call = _current_call()
    if call is None or call.has_started:
        return None
    call.has_started = True
    for job in call.jobs:
        job.is_batch = True
    return call


def _items(call: BatchCall | None, first: Any) -> list[Any]:
    return [first] if call is None else [first, *call.items[1:]]


def _finish(function: Callable[..., Any], call: BatchCall | None, returned: Any) -> Any:
    """Record the results of a call, or return or raise the result of a single item."""
    if isinstance(returned, ControlSignal):
        raise returned
    size = 1 if call is None else len(call.items)
    results = [None] * size if returned is None else returned
    if not isinstance(results, list | tuple) or len(results) != size:
        is_list = isinstance(results, list | tuple)
        got = f"{len(results)} entries" if is_list else f"a {type(results).__name__}"
        raise TypeError(
            f"batch task {function.__name__} returned {got} for {size} items: return None, or a "
            "list with one result or exception for each item"
        )
    first = results[0]
    if call is not None:
        call.results = results
        # A failed item must not look like a failed call: a wrapper would roll the others back.
        return None if isinstance(first, BaseException) else first
    if isinstance(first, BaseException):
        raise first
    return first


def _item_signature(function: Callable[..., Any]) -> inspect.Signature:
    """The signature of one job: ``(item: T) -> R``. Keyword-only parameters are for injection."""
    if not inspect.isfunction(function):
        raise ConfigError(f"@batch goes on a function, below @app.task; got {function!r}")
    signature = signature_of(function)
    parameters = list(signature.parameters.values())
    positional = [each for each in parameters if each.kind is not each.KEYWORD_ONLY]
    if len(positional) != 1 or positional[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
        raise ConfigError(
            f"batch task {function.__name__} must take one parameter, the list of items; "
            "put several values in a dataclass or a dict"
        )
    item = inspect.Parameter(
        "item",
        inspect.Parameter.POSITIONAL_OR_KEYWORD,
        annotation=_derived(positional[0].annotation, _element_type),
    )
    returned = _derived(signature.return_annotation, _result_type)
    return inspect.Signature([item, *parameters[1:]], return_annotation=returned)


def _derived(annotation: Any, derive: Callable[[Any], Any]) -> Any:
    return annotation if annotation is inspect.Parameter.empty else Derived(annotation, derive)


def _element_type(hint: Any) -> Any:
    return next(iter(typing.get_args(hint)), Any)


def _result_type(hint: Any) -> Any:
    """``R`` for ``list[R | Exception]``."""
    kinds = [
        kind
        for each in _alternatives(hint)
        for kind in _alternatives(each if each is type(None) else _element_type(each))
        if not (isinstance(kind, type) and issubclass(kind, BaseException))
    ]
    return functools.reduce(operator.or_, kinds) if kinds else Any


def _alternatives(hint: Any) -> tuple[Any, ...]:
    return typing.get_args(hint) if is_union(hint) else (hint,)
