"""The base class of tasks, whether made by ``@app.task`` or by subclassing."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from copy import copy, deepcopy
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from kombu.exceptions import OperationalError
from kombu.serialization import dumps, loads
from kombu.utils.uuid import uuid

from celery import states
from celery._bridge.execution.context import Context
from celery._bridge.execution.coroutines import current_run, defer_if_on_loop, in_thread
from celery._bridge.execution.eager import eager_request
from celery._bridge.execution.retrying import detach_arguments, retry_signature, signature_of
from celery._state import _task_stack, get_current_app
from celery.exceptions import Ignore, MaxRetriesExceededError, Retry
from celery.local import Subscriptable, class_property
from celery.utils.functional import head_from_fun
from celery.utils.imports import appstr, instantiate
from celery.utils.serialization import raise_with_context
from celery.utils.task_stacks import TaskStack
from celery.utils.threads import LocalStack
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.execution.request_state import PENDING_RETRY

from .annotations import resolve_all as resolve_all_annotations
from .registry import _unpickle_task_v2

if TYPE_CHECKING:
    from celery.canvas import Signature
    from celery.result import AsyncResult

    from .base import Celery

__all__ = ("Context", "Task")

EXEC_OPTIONS = (
    "queue",
    "routing_key",
    "exchange",
    "priority",
    "expires",
    "serializer",
    "delivery_mode",
    "compression",
    "time_limit",
    "soft_time_limit",
    "immediate",
    "mandatory",
    "ignore_result",
)
"""Attributes of a task that are options of every call of it."""

TIME_LIMITS = ("task_time_limit", "task_soft_time_limit")

REPR_BOUND = "<@task: {0.name} of {app}{flags}>"
REPR_UNBOUND = "<unbound {0.__class__.__name__}{flags}>"
REPR_CLASS = "<class {0.__name__} of {app}{flags}>"


class Task(Subscriptable):
    """A task. ``run`` is its body; ``@app.task`` makes a subclass with a function as ``run``.

    One instance serves every run of the task in a process, in several threads at once. Per-run
    state is in ``self.request``.
    """

    __trace__: Any = None
    __bound__: ClassVar[bool] = False
    __v2_compat__ = False

    MaxRetriesExceededError = MaxRetriesExceededError
    OperationalError = OperationalError

    Strategy: Any = "celery.worker.strategy:default"
    Request: Any = "celery.worker.request:Request"

    _app: Any = None
    name: Any = None
    typing: bool | None = None
    pydantic = False
    """Whether arguments that are annotated as pydantic models are validated."""
    abstract = True
    max_retries: int | None = 3
    default_retry_delay: Any = 3 * 60
    rate_limit: Any = None
    ignore_result: bool | None = None
    trail = True
    send_events = True
    store_errors_even_if_ignored: bool | None = None
    store_eager_result: bool | None = None
    serializer: str | None = None
    time_limit: float | None = None
    soft_time_limit: float | None = None
    track_started: bool | None = None
    acks_late: bool | None = None
    """Not set means at least once, as ``True`` does; ``False`` means at most once."""
    acks_on_failure_or_timeout: bool | None = None
    acks_on_failure: bool | None = None
    acks_on_timeout: bool | None = None
    reject_on_worker_lost: bool | None = None
    retry_on_worker_lost: bool | None = None
    throws: tuple[type[BaseException], ...] = ()
    expires: Any = None
    priority: int | None = None
    resultrepr_maxsize = 1024
    taskmq: Mapping[str, object] | None = None
    """Options that Celery lacks: unique keys, debouncing and fleet-wide limits."""

    request_stack: LocalStack = TaskStack()
    _default_request: Context | None = None
    _exec_options: dict[str, Any] | None = None
    _backend: Any = None

    from_config: tuple[tuple[str, str], ...] = (
        ("serializer", "task_serializer"),
        ("rate_limit", "task_default_rate_limit"),
        ("priority", "task_default_priority"),
        ("time_limit", "task_time_limit"),
        ("soft_time_limit", "task_soft_time_limit"),
        ("track_started", "task_track_started"),
        ("acks_on_failure_or_timeout", "task_acks_on_failure_or_timeout"),
        ("acks_on_failure", "task_acks_on_failure"),
        ("acks_on_timeout", "task_acks_on_timeout"),
        ("reject_on_worker_lost", "task_reject_on_worker_lost"),
        ("retry_on_worker_lost", "task_retry_on_worker_lost"),
        ("ignore_result", "task_ignore_result"),
        ("store_eager_result", "task_store_eager_result"),
        ("store_errors_even_if_ignored", "task_store_errors_even_if_ignored"),
    )
    """Attributes that, where the task leaves them ``None``, come from a setting."""

    # -- binding -----------------------------------------------------------------------------

    @classmethod
    def bind(cls, app: Celery) -> Celery:
        """Bind the task to ``app``, and fill in its unset options from the settings."""
        given: object = cls.taskmq
        if not (given is None or isinstance(given, Mapping)):
            raise TypeError(f"task {cls.name!r}: taskmq= must be a dict of options, got {given!r}")
        was_bound = "__bound__" in vars(cls) and cls.__bound__ and cls._app is app
        cls._app = app
        cls._exec_options = None
        conf = app.conf
        if cls.typing is None:
            cls.typing = app.strict_typing
        left_to_workers = TIME_LIMITS if follows_5_6(conf, Choice.GLOBAL_TIME_LIMITS) else ()
        for attribute, setting in cls.from_config:
            if getattr(cls, attribute, None) is None and setting not in left_to_workers:
                setattr(cls, attribute, conf[setting])
        if cls.acks_late is None and conf.value_set_for("task_acks_late"):
            cls.acks_late = conf.task_acks_late
        if not was_bound:
            cls.__bound__ = True
            cls.request_stack = TaskStack()
            cls.annotate()
            cls.on_bound(app)
        return app

    @classmethod
    def on_bound(cls, app: Celery) -> None:
        """Called when the task is bound to an app."""

    @classmethod
    def annotate(cls) -> None:
        """Apply ``task_annotations`` to this task. A key ``"@name"`` wraps that method."""
        if cls.name is None:
            return
        for annotation in resolve_all_annotations(cls._app.annotations, cls):
            for attribute, value in annotation.items():
                if attribute.startswith("@"):
                    cls.add_around(attribute[1:], value)
                else:
                    setattr(cls, attribute, value)

    @classmethod
    def add_around(cls, attr: str, around: Any) -> None:
        original = getattr(cls, attr)
        if getattr(original, "__wrapped__", None):
            original = original.__wrapped__
        wrapper = around(original)
        wrapper.__wrapped__ = original
        setattr(cls, attr, wrapper)

    @classmethod
    def _get_app(cls) -> Celery:
        if cls._app is None:
            cls._app = get_current_app()
        if not cls.__bound__:
            cls.bind(cls._app)
        app: Celery = cls._app
        return app

    app = class_property(_get_app, bind)

    @property
    def backend(self) -> Any:
        """The task's result backend."""
        return self.app.backend if self._backend is None else self._backend

    @backend.setter
    def backend(self, value: Any) -> None:
        self._backend = value

    # -- running -----------------------------------------------------------------------------

    def run(self, *args: Any, **kwargs: Any) -> Any:
        """The body of the task."""
        raise NotImplementedError("Tasks must define the run method.")

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        current = self.request_stack.top
        if current is not None and not current.called_directly and not current._protected:
            # A subclass's __call__ was invoked by the tracer: continue that run instead of starting
            # one.
            current._protected = True
            return self.run(*args, **kwargs)
        _task_stack.push(self)
        self.push_request(args=args, kwargs=kwargs)
        try:
            return self.run(*args, **kwargs)
        finally:
            self.pop_request()
            _task_stack.pop()

    def before_start(self, task_id: str, args: Any, kwargs: Any) -> None:
        """Called before the body."""

    def on_success(self, retval: Any, task_id: str, args: Any, kwargs: Any) -> None:
        """Called after the body returned."""

    def on_retry(
        self, exc: BaseException, task_id: str, args: Any, kwargs: Any, einfo: ExceptionInfo
    ) -> None:
        """Called when the task will be retried."""

    def on_failure(
        self, exc: BaseException, task_id: str, args: Any, kwargs: Any, einfo: ExceptionInfo
    ) -> None:
        """Called when the task has failed and will not be retried."""

    def after_return(
        self, status: str, retval: Any, task_id: str, args: Any, kwargs: Any, einfo: Any
    ) -> None:
        """Called last, after a success or a failure."""

    # -- the current run ---------------------------------------------------------------------

    @property
    def request(self) -> Any:
        """The request that this thread is running, or an empty one."""
        return self._get_request()

    def _get_request(self) -> Any:
        found = self.request_stack.top
        if found is None:
            if self._default_request is None:
                self._default_request = Context()
            return self._default_request
        return found

    def push_request(self, *args: Any, **kwargs: Any) -> None:
        """Push a request: a given `Context`, or the current request updated with these fields."""
        if len(args) == 1 and not kwargs and isinstance(args[0], Context):
            self.request_stack.push(args[0])
            return
        previous = self.request_stack.top
        is_fresh = previous is None or follows_5_6(self.app.conf, Choice.NESTED_REQUESTS)
        known = {} if is_fresh else vars(previous)
        self.request_stack.push(Context({**known, **dict(*args, **kwargs)}))

    def pop_request(self) -> None:
        self.request_stack.pop()

    def update_state(
        self, task_id: str | None = None, state: str | None = None, meta: Any = None, **kwargs: Any
    ) -> None:
        """Store a custom state for the running task.

        On the loop of the asyncio pool it returns at once. The states are stored in order, before
        the task's outcome.
        """
        task_id, request = task_id or self.request.id, self.request
        if current_run.get() is not None:
            with suppress(Exception):  # the task may change it before it is stored
                meta = deepcopy(meta)

        def store() -> None:
            self.backend.store_result(task_id, meta, state, request=request, **kwargs)

        if not defer_if_on_loop(store, key=(task_id, state)):
            store()

    def add_trail(self, result: Any) -> Any:
        """Record the result of a task that this task has sent."""
        if self.trail:
            self.request.children.append(result)
        return result

    def send_event(
        self, type_: str, retry: bool = True, retry_policy: Any = None, **fields: Any
    ) -> None:
        """Send an event about the task that runs: ``self.send_event("task-progress", percent=30)``.

        In a worker, the event is sent in the background, in order with the task's other events.
        Raises `kombu.exceptions.EncodeError` if ``event_serializer`` cannot encode the fields.
        """
        request = self.request
        eventer = self.app._eventers.get(request.hostname)
        if eventer is not None and eventer.serves_this_process:
            eventer.emit(type_, uuid=request.id, **eventer.snapshot(fields))
            return
        policy = self.app.conf.task_publish_retry_policy if retry_policy is None else retry_policy
        with self.app.events.default_dispatcher(hostname=request.hostname) as dispatcher:
            dispatcher.send(type_, uuid=request.id, retry=retry, retry_policy=policy, **fields)

    # -- calling -----------------------------------------------------------------------------

    def delay(self, *args: Any, **kwargs: Any) -> AsyncResult:
        """Send the task to a worker with these arguments."""
        return self.apply_async(args, kwargs)

    async def adelay(self, /, *args: Any, **kwargs: Any) -> AsyncResult:
        """`delay` for coroutines: it does not block the event loop."""
        return await _publish_in_thread(self, partial(self.delay, *args, **kwargs))

    async def aapply_async(self, *args: Any, **options: Any) -> AsyncResult:
        """`apply_async` for coroutines: it does not block the event loop."""
        return await _publish_in_thread(self, partial(self.apply_async, *args, **options))

    def apply_async(
        self,
        args: Any = None,
        kwargs: Any = None,
        task_id: str | None = None,
        producer: Any = None,
        link: Any = None,
        link_error: Any = None,
        shadow: str | None = None,
        **options: Any,
    ) -> AsyncResult:
        """Send the task to a worker.

        Options: ``countdown`` (seconds) or ``eta`` (datetime), ``expires`` (seconds or datetime),
        ``queue``, ``priority`` (on Redis, 0 first), ``task_id``, ``headers``, ``serializer``,
        ``link`` and ``link_error`` (signatures that run after success and failure),
        ``ignore_result``, ``shadow`` (the name in logs). Others travel as message properties.

        Raises ``TypeError`` if the arguments do not match the task, `kombu.exceptions.EncodeError`
        if they cannot be serialized, and `OperationalError` if the broker is unreachable.
        """
        if self.soft_time_limit and self.time_limit and self.soft_time_limit > self.time_limit:
            _refuse_conflicting_limits(self)
        if self.typing:
            check = getattr(self, "__header__", None)
            if check is not None:
                check(*(args or ()), **(kwargs or {}))
        app = self._get_app()
        if self.pydantic:
            args, kwargs = self._dump_pydantic_arguments(args, kwargs, options)
        if app.conf.task_always_eager:
            args, kwargs = self._as_sent(args, kwargs, options)
            done: AsyncResult = self.apply(
                args,
                kwargs,
                task_id=task_id or uuid(),
                link=link,
                link_error=link_error,
                **options,
            )
            return done
        options = {**self._get_exec_options(), **options}
        return app.send_task(
            self.name,
            args,
            kwargs,
            task_id=task_id,
            producer=producer,
            link=link,
            link_error=link_error,
            result_cls=self.AsyncResult,
            shadow=shadow or self.shadow_name(args, kwargs, options),
            task_type=self,
            **options,
        )

    def _dump_pydantic_arguments(
        self, args: Any, kwargs: Any, options: Mapping[str, Any]
    ) -> tuple[Any, Any]:
        """Convert pydantic models to plain values, unless the serializer is pickle."""
        serializer = options.get("serializer") or self.serializer
        if serializer in ("pickle", "application/x-python-serialize"):
            return args, kwargs
        from .validation import dump_arguments

        sent: tuple[Any, Any] = dump_arguments(self.run, args, kwargs)
        return sent

    def _as_sent(self, args: Any, kwargs: Any, options: Mapping[str, Any]) -> tuple[Any, Any]:
        """Serialize and deserialize the arguments, so that eager mode fails where a worker
        would."""
        serializer = options.get("serializer") or self.serializer or "json"
        kind, encoding, data = dumps((args, kwargs), serializer)
        received = loads(data, kind, encoding, accept=[kind])
        return received[0], received[1]

    def _get_exec_options(self) -> dict[str, Any]:
        if self._exec_options is None:
            options = {name: getattr(self, name, None) for name in EXEC_OPTIONS}
            hard, soft = self.time_limit, self.soft_time_limit
            if hard and soft and soft > hard:
                conf = self.app.conf
                if hard == conf.task_time_limit or follows_5_6(conf, Choice.GLOBAL_TIME_LIMITS):
                    options["time_limit"] = soft  # Celery's pool waits for the soft limit
            self._exec_options = options
        return self._exec_options

    def shadow_name(self, args: Any, kwargs: Any, options: Any) -> str | None:
        """Another name for this call in logs; for subclasses."""
        return None

    def apply(
        self,
        args: Any = None,
        kwargs: Any = None,
        link: Any = None,
        link_error: Any = None,
        task_id: str | None = None,
        retries: int | None = None,
        throw: bool | None = None,
        logfile: str | None = None,
        loglevel: Any = None,
        headers: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Any:
        """Run the task in this process, and return an `EagerResult`.

        With ``throw``, the task's exception is raised; it defaults to ``task_eager_propagates``. A
        retry runs immediately.
        """
        app = self._get_app()
        args, kwargs = args or (), kwargs or {}
        task_id = task_id or uuid()
        throw = app.either("task_eager_propagates", throw)
        request = eager_request(self, task_id, args, kwargs, options, _task_stack.top)
        request.update(
            retries=retries or 0,
            callbacks=_as_list(link),
            errbacks=_as_list(link_error),
            logfile=logfile,
            loglevel=loglevel or 0,
            **({} if headers is None else {"headers": copy(headers)}),
        )
        # Looked up on each use, because libraries patch it.
        from celery.app.trace import build_tracer

        tracer = build_tracer(self.name, self, eager=True, propagate=throw, app=app)
        from celery._bridge.steps.eager import run_eagerly  # loads the engine's context

        trace = partial(tracer, task_id, args, kwargs, request)
        finish = partial(self._eager_result, task_id, request["retries"])
        return run_eagerly(self, task_id, request["retries"], trace, finish)

    def _eager_result(self, task_id: str, retries: int, ended: Any) -> Any:
        """The result of an eager run, or of its retry."""
        retval, traceback = ended.retval, None
        if isinstance(retval, ExceptionInfo):
            retval, traceback = retval.exception, retval.traceback
            if isinstance(retval, ExceptionWithTraceback):
                retval = retval.exc
        if isinstance(retval, Retry) and retval.sig is not None:
            return retval.sig.apply(retries=retries + 1)
        state = states.SUCCESS if ended.info is None else ended.info.state
        from celery.result import EagerResult

        result = EagerResult(task_id, retval, state, traceback=traceback, name=self.name)
        result._conf = self.app.conf
        return result

    # -- retrying and replacing --------------------------------------------------------------

    def retry(
        self,
        args: Any = None,
        kwargs: Any = None,
        exc: Any = None,
        throw: bool = True,
        eta: Any = None,
        countdown: float | None = None,
        max_retries: int | None = None,
        **options: Any,
    ) -> Retry:
        """Run this task again, after ``countdown`` seconds (``default_retry_delay``) or at ``eta``.

        >>> raise self.retry(exc=error, countdown=10)

        Raises `Retry`, or returns it with ``throw=False``. After ``max_retries`` retries it raises
        ``exc`` or `MaxRetriesExceededError`; a task's ``max_retries`` of ``None`` means no limit.
        ``args``, ``kwargs``, ``queue``, ``priority``, ``headers`` and ``expires`` override this
        run's values. If the task was called directly, it raises ``exc``.
        """
        request = self.request
        if request.called_directly:
            raise_with_context(exc or Retry("Task can be retried", None))
        if max_retries is None:
            retry_limit = self.max_retries
        else:
            retry_limit = request.override_max_retries = max_retries
        if not eta and countdown is None:
            countdown = self.default_retry_delay
        retries = request.retries + 1
        signature = retry_signature(
            self, request, args, kwargs, countdown=countdown, eta=eta, retries=retries, **options
        )
        if retry_limit is not None and retries > retry_limit:
            if exc:
                raise_with_context(exc)
            raise self.MaxRetriesExceededError(
                f"Can't retry {self.name}[{request.id}] "
                f"args:{signature.args} kwargs:{signature.kwargs}",
                task_args=signature.args,
                task_kwargs=signature.kwargs,
            )
        when = self.app.amqp.moment(eta) or countdown
        retry = Retry(exc=exc, when=when, is_eager=request.is_eager, sig=signature)
        if PENDING_RETRY in vars(request):  # in a worker
            from celery._bridge.execution.outcomes import publish_retry

            given = {"args": args, "kwargs": kwargs, **options}
            retry.overrides = frozenset(name for name in given if given[name] is not None)
            detach_arguments(signature)
            if not defer_if_on_loop(partial(publish_retry, self, request, retry)):
                publish_retry(self, request, retry)
            vars(request)[PENDING_RETRY].append(retry)  # counts even if the body catches it
        if throw:
            raise retry
        return retry

    def signature_from_request(
        self,
        request: Any = None,
        args: Any = None,
        kwargs: Any = None,
        queue: Any = None,
        **extra_options: Any,
    ) -> Signature:
        """A signature that runs the task as the current request does."""
        request = self.request if request is None else request
        return signature_of(self, request, args, kwargs, queue, extra_options)

    subtask_from_request = signature_from_request

    def replace(self, sig: Any, **options: Any) -> Any:
        """Replace this task with ``sig``, a task or a canvas, and end this run immediately.

        The replacement inherits the task's id, supplies its result, and is awaited by its
        successors. It is stored atomically with this task's settlement. ``visitor``, the only
        option, stamps it.
        """
        visitor = options.pop("visitor", None)
        if options:
            raise TypeError(f"replace() takes no {', '.join(options)}")
        from celery._bridge.execution.replacing import replacement

        sig = replacement(self, sig)
        if visitor is not None:
            sig.stamp(visitor=visitor)
        return self.on_replace(sig)

    def on_replace(self, sig: Any) -> Any:
        """Called by `replace` with the replacement, which an override may still change."""
        from celery._bridge.execution.replacing import start_replacement

        if not self.request.is_eager and defer_if_on_loop(partial(start_replacement, self, sig)):
            raise Ignore("Replaced by new task")  # the deferred call's exception takes its place
        return start_replacement(self, sig)

    def add_to_chord(self, sig: Any, lazy: bool = False) -> Any:
        """Add a task or a canvas to the header of this task's chord. Its result is appended to the
        body's list. With ``lazy``, the signature is returned instead of sent.

        It is stored atomically with this task's settlement. Raises ``ValueError`` if there is no
        chord.
        """
        from celery._bridge.execution.replacing import add_member

        return add_member(self, sig, lazy=lazy)

    # -- results and signatures --------------------------------------------------------------

    def AsyncResult(self, task_id: str, **kwargs: Any) -> AsyncResult:  # noqa: N802  # Celery's name
        """The result of a run of this task."""
        result: AsyncResult = self._get_app().AsyncResult(
            task_id, backend=self.backend, task_name=self.name, **kwargs
        )
        return result

    def signature(self, args: Any = None, *starargs: Any, **starkwargs: Any) -> Signature:
        """A signature: ``signature(args, kwargs, **options)``."""
        starkwargs.setdefault("app", self.app)
        from celery.canvas import signature

        sig: Signature = signature(self, args, *starargs, **starkwargs)
        return sig

    subtask = signature

    def s(self, *args: Any, **kwargs: Any) -> Signature:
        """A signature with these arguments."""
        return self.signature(args, kwargs)

    def si(self, *args: Any, **kwargs: Any) -> Signature:
        """An immutable signature with these arguments: it ignores any others."""
        return self.signature(args, kwargs, immutable=True)

    def map(self, it: Any) -> Signature:
        """A signature that calls this task with every item of ``it``, as one task."""
        from celery.canvas import xmap

        sig: Signature = xmap(self.s(), it, app=self.app)
        return sig

    def starmap(self, it: Any) -> Signature:
        """Like `map`, but each item is a tuple of arguments."""
        from celery.canvas import xstarmap

        sig: Signature = xstarmap(self.s(), it, app=self.app)
        return sig

    def chunks(self, it: Any, n: int) -> Signature:
        """A signature of a group of starmaps, of ``n`` items each."""
        from celery.canvas import chunks

        sig: Signature = chunks(self.s(), it, n, app=self.app)
        return sig

    # -- representation and pickling ---------------------------------------------------------

    @property
    def __name__(self) -> str:
        kind: type = type(self)
        return kind.__name__

    def __repr__(self) -> str:
        flags = ["v2 compatible"] if self.__v2_compat__ else None
        return _reprtask(self, REPR_BOUND if self.__bound__ else REPR_UNBOUND, flags)

    def _keeps_state(self) -> bool:
        """Whether the stored state of the current run must not be replaced by ``STARTED``."""
        return False

    def start_strategy(self, app: Celery, consumer: Any, **kwargs: Any) -> Any:
        """Call ``Strategy``, and return the handler for this task's messages."""
        return instantiate(self.Strategy, self, app, consumer, **kwargs)

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle_task_v2, (self.name, type(self).__module__)


BaseTask = Task  # an old name


class Header:
    """``task.__header__``, which checks the arguments of a call. It is built on first use."""

    def __init__(self, function: Callable[..., Any], *, bound: bool) -> None:
        self.function = function
        self.bound = bound

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._check()(*args, **kwargs)

    def _check(self) -> Callable[..., Any]:
        has_self = self.bound or not inspect.isfunction(self.function)
        return head_from_fun(self.function, bound=has_self)

    def __get__(self, task: Any, owner: type) -> Callable[..., Any]:
        check = self._check()
        setattr(owner, "__header__", staticmethod(check))  # noqa: B010  # setattr avoids name mangling
        return check


async def _publish_in_thread(task: Task, send: Callable[[], AsyncResult]) -> AsyncResult:
    is_plain = type(task).apply_async is Task.apply_async and type(task).delay is Task.delay
    return await in_thread(task.app, send, is_plain_publish=is_plain)


def _refuse_conflicting_limits(task: Task) -> None:
    """Raises ``ValueError`` if both limits are the task's own. A global one is only a default."""
    conf = task.app.conf
    if (
        task.time_limit != conf.task_time_limit
        and task.soft_time_limit != conf.task_soft_time_limit
        and not follows_5_6(conf, Choice.CONFLICTING_TIME_LIMITS)
    ):
        raise ValueError("soft_time_limit must be less than or equal to time_limit")


def _as_list(value: Any) -> list[Any] | None:
    return value if value is None or isinstance(value, list) else [value]


def _reprtask(task: Any, fmt: str | None = None, flags: Iterable[str] | None = None) -> str:
    """Format a task or task class. ``fmt`` may use ``{0}``, ``{app}`` and ``{flags}``."""
    app_name = appstr(task._app) if task._app is not None else "no app"
    suffix = f" ({', '.join(flags)})" if flags else ""
    return (fmt or REPR_CLASS).format(task, app=app_name, flags=suffix)
