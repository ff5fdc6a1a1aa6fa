"""`TaskSpec`: what the engine knows about a task. It is private, and kept in ``_taskmq_spec``.

Users subclass `Task`, so any name that the engine read there could also be one of theirs.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from taskmq.base.first_use import cached_property
from taskmq.base.introspection.signatures import signature_of
from taskmq.base.name_advice import advice
from taskmq.codec.argument_conversion import (
    ArgumentConverter,
    Parameters,
    argument_converter,
    result_type,
)
from taskmq.codec.decimal_fields import with_decimal_text
from taskmq.codec.plain_arguments import plain_converter
from taskmq.codec.type_adapters import TypeAdapters
from taskmq.errors import DecodeError
from taskmq.jobs.policy import TaskPolicy
from taskmq.jobs.task_limits import Rules, rules_of
from taskmq.jobs.value_checks import ArgumentCheck, ValueCheck, argument_check, result_check

from .injection import Injection, without_parameters

if TYPE_CHECKING:
    from taskmq.app import App

    from .context import TaskContext

__all__ = [
    "DEFAULT_METHODS",
    "HOOKS",
    "SUBMIT_OPTIONS",
    "LoopForm",
    "TaskSpec",
    "is_default",
    "is_variadic",
]

HOOKS = ("before_start", "on_success", "on_failure", "on_retry", "on_lost", "after_return")
SUBMIT_OPTIONS = ("queue", "eta", "expires", "timeout", "priority", "key", "headers", "connection")
ANY_ARGUMENTS = signature_of(lambda *args, **kwargs: None)

DEFAULT_METHODS: set[object] = set()
"""``run`` and the hooks as `Task` defines them."""


class Declared(Protocol):
    """The members of a task that a spec reads, besides the hooks."""

    name: str
    policy: TaskPolicy
    _app: App | None

    def run(self, *args: Any, **kwargs: Any) -> Any: ...


class LoopForm(Protocol):
    """The async form of a plain task. The asyncio pool awaits it instead of using a thread. Such a
    task does not make that pool the default."""

    def around_attempt(self) -> AbstractAsyncContextManager[object]:
        """Encloses the middleware, `run` and the hooks."""

    async def run(
        self, interruptible: Callable[[Awaitable[Any]], Awaitable[Any]], /, *args: Any, **kw: Any
    ) -> Any:
        """The body. Only what it awaits through ``interruptible`` can be cancelled."""

    async def call_hook(self, context: TaskContext, hook: Callable[[], object]) -> None:
        """Call one of the task's plain hooks, which may block."""


@dataclass(frozen=True, eq=False, repr=False)
class TaskSpec:
    """Describes one task. ``Task._taskmq_change`` replaces it with a changed copy.

    What follows from annotations is computed on first use, since they can name classes that are
    defined after the task.
    """

    task: Declared
    declared: Callable[..., Any] | None = None
    """The function that the task was made from; ``None`` if ``run`` declares the parameters."""
    is_bound: bool = False
    """Whether ``declared`` gets the task as its first argument."""
    entry: Callable[..., Any] | None = None
    """What a job calls; ``None`` for ``run``."""
    native_run: Callable[..., Any] | None = None
    """``run``, if a front end has given that name another meaning."""
    native_hooks: frozenset[str] | None = None
    """`hooks`, if a front end has given the names of the others another meaning."""
    own_signature: inspect.Signature | None = None
    """Replaces the signature of `function`, if that only passes arguments on."""
    described: Callable[..., Any] | None = None
    """The user's function, if the task is an adapter for it. It names the arguments of jobs."""
    declared_options: frozenset[str] = frozenset()
    """The fields of the policy that the task or its base classes set, even to their defaults."""
    retry_name: str | None = None
    """The name by which the task asked for its retry policy, once an app has looked it up."""
    celery_base: type | None = None
    """A Celery task class given as ``base=``. It wraps the task while a Celery app runs it."""
    celery_options: Mapping[str, Any] = field(default_factory=dict)
    """The options given as ``celery=``, for the Celery task through which it runs."""
    has_default_name: bool = False
    """Whether it is named after its function."""
    shares_context: bool = False
    """Whether context variables that a job sets remain for later jobs in the same thread."""
    applies_middleware: bool = False
    """Whether the body passes the job through the app's middleware itself."""
    on_loop: LoopForm | None = None
    decoder: Callable[[ArgumentConverter | None], ArgumentConverter] | None = None
    """Extends the converter of the arguments."""
    find_is_async: Callable[[], bool] | None = None
    """Tells whether the user's function is ``async def``, if a plain body calls it."""
    injection: Injection | None = None
    """The parameters that the app's middleware supplies."""

    # -- running -----------------------------------------------------------------------------

    @cached_property
    def body(self) -> Callable[..., Any]:
        """The callable that a job runs."""
        return self.entry or self.run

    @property
    def run(self) -> Callable[..., Any]:
        return self.native_run or self.task.run

    @cached_property
    def function(self) -> Callable[..., Any]:
        """The callable whose signature and annotations describe the task's arguments."""
        if self.declared is None:
            return self.run
        return partial(self.declared, self.task) if self.is_bound else self.declared

    @cached_property
    def is_async(self) -> bool:
        """Whether `body` returns a coroutine."""
        return inspect.iscoroutinefunction(self._annotated)

    @cached_property
    def runs_coroutine(self) -> bool:
        """Whether the user's function is ``async def``, even if a plain body calls it."""
        return self.is_async if self.find_is_async is None else self.find_is_async()

    @cached_property
    def is_awaited_directly(self) -> bool:
        """Whether an event loop awaits `body` itself, without injection or another form."""
        return self.injection is None and self.on_loop is None

    @cached_property
    def hooks(self) -> frozenset[str]:
        """The lifecycle hooks that the task defines."""
        if self.native_hooks is not None:
            return self.native_hooks
        return frozenset(name for name in HOOKS if not is_default(getattr(self.task, name)))

    # -- signatures --------------------------------------------------------------------------

    @cached_property
    def declared_signature(self) -> inspect.Signature:
        """The body's signature; ``(*args, **kwargs)`` if it cannot be inspected."""
        if self.own_signature is not None:
            return self.own_signature
        if not self.task.policy.convert and hasattr(self.declared, "__wrapped__"):
            return ANY_ARGUMENTS  # A decorator may add arguments.
        try:
            return signature_of(self.function)
        except ValueError:
            return ANY_ARGUMENTS

    @cached_property
    def call_signature(self) -> inspect.Signature:
        """The signature for callers: `declared_signature` without injected parameters."""
        if self.injection is None:
            return self.declared_signature
        return signature_of(self._for_callers(self.function))

    @cached_property
    def named_signature(self) -> inspect.Signature:
        """The signature that gives a job's arguments their names, for masking and searches. It
        looks through decorators and adapters. Raises ``TypeError`` and ``ValueError``."""
        if self.described is not None:
            return signature_of(self.described)
        if is_variadic(self.call_signature):
            return signature_of(self.function)
        return self.call_signature

    @cached_property
    def arity(self) -> tuple[int, int] | None:
        """The (minimum, maximum) positional arguments, if the count alone validates a call."""
        minimum = maximum = 0
        for parameter in self.call_signature.parameters.values():
            if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
                maximum += 1
                minimum += parameter.default is parameter.empty
            elif parameter.kind is parameter.VAR_POSITIONAL:
                maximum = sys.maxsize
            elif parameter.kind is parameter.KEYWORD_ONLY and parameter.default is parameter.empty:
                return None
        return minimum, maximum

    @cached_property
    def option_parameters(self) -> dict[str, int]:
        """The position of each parameter that is named like an option of `Task.submit`."""
        return {
            name: sys.maxsize if parameter.kind is parameter.KEYWORD_ONLY else position
            for position, (name, parameter) in enumerate(self.call_signature.parameters.items())
            if name in SUBMIT_OPTIONS
            and parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
        }

    def fits(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Whether the number of arguments proves a call valid. If not, `check` decides."""
        arity = self.arity
        return not kwargs and arity is not None and arity[0] <= len(args) <= arity[1]

    def check(self, args: Sequence[Any], kwargs: dict[str, Any]) -> None:
        """Raises ``TypeError`` if the body cannot be called like this."""
        if self.fits(args, kwargs):
            return
        if self.injection is not None:
            self.injection.check_not_passed(kwargs)
        signature = self.call_signature
        try:
            signature.bind(*args, **kwargs)
        except TypeError as error:
            injected = ", ".join(sorted(self.injection.names)) if self.injection else ""
            note = f" (injected in the worker: {injected})" if injected else ""
            unknown = (name for name in kwargs if name not in signature.parameters)
            note += next(filter(None, (advice("option", name) for name in unknown)), "")
            raise TypeError(f"{self.task.name}{signature}: {error}{note}") from None

    @cached_property
    def rules(self) -> Rules | None:
        """The task's rate, concurrency and fairness rules. Raises `ConfigError` if they do not fit
        the signature."""
        return rules_of(self.task.name, self.task.policy, self.call_signature)

    # -- annotations -------------------------------------------------------------------------

    @cached_property
    def parameters(self) -> Parameters:
        return Parameters(self._for_callers(self._annotated), self.is_bound, self._adapters)

    @cached_property
    def takes_decimals(self) -> bool:
        """Whether its JSON arguments have to be decoded with all the digits of their numbers."""
        return self.task.policy.convert and self.parameters.has_decimal

    def from_exact_json(
        self, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        """Replace each `ExactNumber`: by its text for a ``Decimal``, and otherwise by a float."""
        if self.takes_decimals:
            return self.parameters.with_decimal_text(args, kwargs)
        return with_decimal_text(list(args), ()), with_decimal_text(kwargs, ())

    def as_annotated(self, parameter: str, value: object) -> object:
        """One decoded argument with its annotated type. If it does not fit, it stays: it may have
        the type already, and otherwise the worker reports it."""
        if not self.task.policy.convert:
            return value
        try:
            return self.parameters.as_annotated(parameter, value)
        except DecodeError:
            return value

    @cached_property
    def converter(self) -> ArgumentConverter | None:
        """Restores the annotated types of decoded arguments."""
        converter = None
        if self.task.policy.convert:
            function = self._for_callers(self._annotated)
            converter = argument_converter(function, bound=self.is_bound, adapters=self._adapters)
        return converter if self.decoder is None else self.decoder(converter)

    @cached_property
    def plain_converter(self) -> ArgumentConverter | None:
        """Follows `converter`, for annotations such as ``int``."""
        if not self.task.policy.convert or not self.parameters.written:
            return None
        app = self.task._app
        converts = app is None or app._runtime.front_end.converts_plain_arguments
        return plain_converter(self.task.name, self.parameters, converts=converts)

    @cached_property
    def type_check(self) -> ArgumentCheck | None:
        """Refuses an argument whose type its annotation cannot restore; see `argument_check`."""
        if not self.task.policy.convert:
            return None
        function = self._for_callers(self._annotated)
        return argument_check(function, bound=self.is_bound, adapters=self._adapters)

    @cached_property
    def result_type(self) -> Any | None:
        return result_type(self._annotated, self._adapters) if self.task.policy.convert else None

    @cached_property
    def result_check(self) -> ValueCheck | None:
        """Finds a result whose type the return annotation cannot restore."""
        return result_check(self._annotated, self._adapters) if self.task.policy.convert else None

    @property
    def _adapters(self) -> TypeAdapters:
        app = self.task._app
        return TypeAdapters() if app is None else app.codecs.adapters

    @property
    def _annotated(self) -> Callable[..., Any]:
        return self.function if self.declared is None else self.declared

    def _for_callers(self, function: Callable[..., Any]) -> Callable[..., Any]:
        if self.injection is None:
            return function
        return without_parameters(function, self.injection.names)


def is_variadic(signature: inspect.Signature) -> bool:
    """Whether a signature has no parameter besides ``*args`` and ``**kwargs``."""
    kinds = (each.kind for each in signature.parameters.values())
    return set(kinds) <= {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}


def is_default(method: object) -> bool:
    """Whether a task has inherited this method from `Task`."""
    return inspect.ismethod(method) and method.__func__ in DEFAULT_METHODS
