"""The `App` class, which ties together a program's configuration, tasks, codecs and transport."""

from __future__ import annotations

import logging
import pkgutil
import sys
from collections.abc import (
    AsyncIterator,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from functools import partial
from types import ModuleType
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, overload

from _taskmq_first_use import SetupLock, cached_property

from ._extension_points import LOAD_HOOKS, NAMED_SINKS, SENTRY_HOOKS
from .admin.dead_letters import DeadLetterBox
from .admin.queue_control import QueueOperations
from .call import Call
from .client import decorators
from .client.adoption import INCLUDED, set_adopter
from .client.async_submit import runs_blocking_code, submit_on_loop
from .client.capability_checks import check_required, check_tasks_and_queues
from .client.decorators import BoundTaskDecorator, TaskDecorator
from .client.enqueue import store_jobs
from .client.envelope_builder import EnvelopeBuilder
from .client.function_tasks import TaskBase, apply_default_base, task_of
from .client.job_limits import with_current_limits
from .client.optional_stores import (
    make_cipher,
    make_offload,
    make_outbox,
    make_spool,
    view_for_handles,
    with_encryption,
)
from .client.registry import Registry
from .client.released_hooks import ReleasedHooks
from .client.result_watcher import ResultWatcher
from .client.retry_policies import resolve_retry
from .client.routing import Router, Routing
from .clock import Clock, SystemClock
from .codec import Codec, CodecRegistry
from .config import DEFAULT_TRANSPORT, Config
from .context import TaskContext
from .envelope import Envelope, Sealed, decode_arguments, has_arguments
from .errors import ConfigError, TransportError
from .events import AttachedSink, Emitter, EventSink, JsonLinesSink
from .execution.builtin_tasks import builtin_tasks
from .execution.foreign_jobs import ForeignJobs
from .hooks import WorkerHook
from .middleware import Middleware, MiddlewareChain
from .model import progress
from .model.given_transport import GivenTransport
from .model.loop_io import HasLoopIO
from .model.payload_references import OFFLOADED
from .plugins import PREFIX, Plugins
from .result import Result
from .support.active_job import without_retries
from .support.celery_words import explain_attributes, explain_keywords
from .support.imports import import_task_module
from .support.overrides import are_loop_safe, loop_safe
from .support.to_thread import has_transaction_thread, submit_in_thread
from .tasks import CoroutineTask, FunctionTask, Task
from .transport import Capabilities, Delivery, Transport

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from .client.default_store import DefaultStoreWatch
    from .client.loop_sessions import LoopSession, LoopSessions
    from .outbox import Outbox
    from .payloads import Offload, PayloadStore
    from .schedule import Schedule
    from .schedule.source import ScheduleSource
    from .spool import Spool
    from .states import JobState

__all__ = ["App", "task"]

logger = logging.getLogger("taskmq.app")

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
AnyTask = TypeVar("AnyTask", bound=Task[..., Any])


@explain_attributes("app")
class App(QueueOperations, ReleasedHooks):
    """A program's tasks and the store that holds their jobs. A process can have several apps.

    No connection is opened until the first job is submitted or read. Without ``config``, settings
    come from the environment (`Config.from_env`). Raises `ConfigError`.

    ``include`` names modules with app-less ``@task`` functions. `load` imports them when a worker
    starts, and their tasks find this app when they are submitted. With ``adopt=True`` the app also
    takes every app-less task that no other app includes. ``setup`` is called once before the
    imports, for example ``django.setup``. ``base`` is the default base class of declared and
    adopted tasks.

    ``transport`` and ``payloads`` are open stores that replace ``config.transport`` and
    ``config.payload_store``. ``middleware`` wraps submits and runs (`Middleware`). ``router``
    chooses queues (`taskmq.client.routing.Router`).

    >>> app = App(Config(transport="sqlite:///jobs.db"))
    >>> @app.task(queue="email")
    ... def send(to: str) -> str: ...
    """

    host_loop: AbstractEventLoop | None = None
    """The event loop of the web application that is running in this process, if any. Eager mode and
    the asyncio pool run ``async def`` tasks on it, so that they can share its connections."""

    child_index: int | None = None
    """In a child of the processes pool: its slot, counted from 0."""
    send_to_worker: Callable[[bytes], None] | None = None
    """In a child: passes a message about the running job to `WorkerHook.on_child_message`."""
    keep_outcome: Callable[[TaskContext, object, bytes], None] | None = None
    """In a child: takes the value or exception with which the running job is about to end. If the
    child then dies or is killed, the job is settled with that, and `WorkerHook.on_child_message`
    gets the bytes, unless they are empty. The task's hooks are called for this outcome too."""

    @explain_keywords
    def __init__(
        self,
        config: Config | None = None,
        *,
        include: Sequence[str] = (),
        adopt: bool = False,
        setup: Callable[[], object] | None = None,
        base: TaskBase | None = None,
        transport: Transport | None = None,
        clock: Clock | None = None,
        payloads: PayloadStore | None = None,
        middleware: Iterable[Middleware] = (),
        router: Router | None = None,
    ) -> None:
        given: object = config
        if given and isinstance(given, str):
            raise ConfigError('App takes a Config, not a name or URL: App(Config(transport="..."))')
        self._real_clock: Clock = clock or SystemClock()
        self.middleware = MiddlewareChain(middleware)
        self.routing = Routing(router)
        self.tasks: Registry[Task[..., Any]] = Registry(builtin_tasks(self))
        self.plugins = Plugins()
        """The app's plugins; see `load_plugins`."""
        self.emitter = Emitter()
        self.schedules: list[Schedule] = []
        """The schedules defined in code; see `schedule`."""
        self.schedule_sources: list[ScheduleSource] = []
        """Schedules that are kept elsewhere, such as in Django's database."""
        self.hooks: list[WorkerHook] = []
        """Hooks for every worker of this app. They are called before the worker's own hook."""
        self.dead_letters = DeadLetterBox(self, partial(with_current_limits, self))
        self.result_watcher = ResultWatcher(lambda: self.job_store)
        """Waits for results on behalf of coroutines."""
        self.foreign: ForeignJobs[Task[..., Any]] | None = None
        """Runs leftover Celery jobs; `load` sets it if ``config.drain_celery`` is on."""
        self._adopts = adopt
        self._base = base
        self._setup = setup
        self._include = list(include)
        for module in self._include:
            INCLUDED.setdefault(module, self)
        self._transport = transport
        self._given = transport is not None
        self._wrappers: list[Callable[[Transport], Transport]] = []
        self._opening, self._loading = SetupLock(), SetupLock()
        self._no_transport = ""
        self.default_store: DefaultStoreWatch | None = None
        """Set while the app uses the in-memory store because its config names none."""
        self.save_progress: Callable[[progress.Report], None] = self._save_progress
        """Stores a progress report. A child process without a store replaces it."""
        self._configured_sink: EventSink | None = None
        self._configure(config or Config.from_env(), payloads)
        if transport is not None:
            self.store_name = type(transport).__name__
            self._check_required(transport)
            self._transport = self._wrapped(transport)
        if adopt:
            set_adopter(self)

    def _configure(self, config: Config, payloads: PayloadStore | None = None) -> None:
        """Build everything that depends on the config."""
        if config.eager and self._given:
            raise ConfigError("eager=True uses its own in-memory store: remove transport=")
        cipher = make_cipher(config)
        self.config: Config = config
        self._retry_policies = config.retry_policies
        for each in self.tasks:
            resolve_retry(each, config.retry_policies, must_exist=False)
        if "codecs" not in vars(self):  # Registered types outlive a change of config.
            self.codecs: CodecRegistry = CodecRegistry(config.serializer, self.plugins.make_codec)
        self._wants_foreign = config.drain_celery and not config.eager
        self.load_plugins(*config.plugins)
        self.offload: Offload | None = make_offload(config, self.plugins, payloads, cipher)
        """Moves large arguments and results to the payload store, if one is configured."""
        if self.offload is not None:
            self.codecs.fetch = self.offload.fetch_result
        self._envelope_builder = EnvelopeBuilder(config, self.codecs, self.offload)
        self.new_id = self._envelope_builder.new_id
        """Makes a job id in the format of ``config.id_format``."""
        self.spool: Spool | None = make_spool(config, lambda: self.transport)
        """Holds jobs on this host during a store outage, if configured."""
        vars(self).pop("outbox", None)
        eager = None
        if config.eager:
            from .execution.eager import EagerRunner, SkippingClock  # a producer runs no jobs

            skipping_clock = SkippingClock(self._real_clock)
            self.clock: Clock = skipping_clock
            eager = EagerRunner(self, skipping_clock)
        else:
            self.clock = self._real_clock
        self._eager: EagerRunner | None = eager
        self.write_events(config.events)

    # -- defining tasks ----------------------------------------------------------------------

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> CoroutineTask[P, R]: ...

    @overload
    def task(self, function: Callable[P, R], /) -> FunctionTask[P, R]: ...

    @overload
    def task(
        self,
        *,
        bind: Literal[False] = False,
        name: str | None = None,
        base: TaskBase | None = None,
        **policy: Any,
    ) -> TaskDecorator: ...

    @overload
    def task(
        self,
        *,
        bind: Literal[True],
        name: str | None = None,
        base: TaskBase | None = None,
        **policy: Any,
    ) -> BoundTaskDecorator: ...

    def task(
        self,
        function: Any = None,
        *,
        bind: bool = False,
        name: str | None = None,
        base: TaskBase | None = None,
        **policy: Any,
    ) -> Any:
        """Declare a task of this app: ``@app.task`` or ``@app.task(queue="email")``.

        ``policy`` takes the fields of `TaskPolicy`. With ``bind=True`` the function receives the
        task as its first argument (``self.request`` is the `TaskContext`). ``base`` is a `Task`
        subclass whose hooks, policy and ``run`` apply to the function. Raises `ConfigError` for an
        unknown option or a duplicate name.
        """

        def register(body: Callable[..., Any]) -> FunctionTask[..., Any]:
            kind = base or self._base
            made = task_of(body, name=name, options=policy, bind=bind, base=kind)
            return self.register(made)

        return register if function is None else register(function)

    @overload
    def register(self, task: type[AnyTask]) -> AnyTask: ...

    @overload
    def register(self, task: AnyTask) -> AnyTask: ...

    def register(self, task: Any) -> Any:
        """Add a task, or instantiate and add a `Task` subclass. Return the task."""
        made: Any = task() if isinstance(task, type) else task
        if not isinstance(made, Task):
            raise ConfigError(f"{task!r} is not a task: use @app.task or subclass taskmq.Task")
        if not hasattr(made, "policy"):
            raise ConfigError(f"{type(made).__name__}.__init__ must call super().__init__()")
        if made.is_free_for(self):
            has_settings = not self._front_end.reads_settings_later
            resolve_retry(made, self._retry_policies, must_exist=has_settings)
            self.tasks.add(made)
            if self._adopts:
                apply_default_base(made, self._base)
        made.bind(self)
        return made

    def include(self, *modules: str | ModuleType) -> None:
        """Import modules and register every app-less ``@task`` in them.

        A task belongs to the first app that includes it. Raises `ConfigError` if a module does not
        exist; exceptions raised by the module propagate unchanged.
        """
        for named in modules:
            module = import_task_module(named) if isinstance(named, str) else named
            for value in list(vars(module).values()):
                if isinstance(value, Task) and value.is_free_for(self):
                    self.register(value)

    def discover(self, package: str) -> None:
        """`include` a package and every module below it."""
        root = import_task_module(package)
        self.include(root)
        for found in pkgutil.walk_packages(getattr(root, "__path__", ()), f"{package}."):
            self.include(found.name)

    def load(self) -> None:
        """Call ``setup``, import the ``include=`` modules once, and load the codecs that tasks
        name.

        A worker calls this when it starts. Raises `ConfigError`.
        """
        with self._loading:
            self._load()

    def _load(self) -> None:
        if self._setup is not None:
            self._setup()
            self._setup = None
        self.include(*self._include)
        self._include = []  # cleared last, so that a failed import fails again
        for hook in LOAD_HOOKS:
            hook(self)
        if "sqlalchemy.orm" in sys.modules:
            from .transactions.watch import track_sessions

            track_sessions()
        is_late = self._front_end.reads_settings_later
        policies = self.config.retry_policies if is_late else self._retry_policies
        for task in self.tasks:
            resolve_retry(task, policies, must_exist=True)
            if task.policy.codec is not None:
                self.codecs.want(task.policy.codec)
        if self._wants_foreign:
            self._wants_foreign = False
            self.foreign = self._front_end.foreign_jobs()
            if self.foreign is not None:
                self.foreign.prepare()
            is_broker = self.config.transport.startswith(("amqp", "redis", "unix"))
            if self.foreign and is_broker and not self._given:
                self.close()  # An open store does not read Celery's queues.

    def default_worker_queues(self) -> tuple[str, ...]:
        """The queues of a worker that is given none."""
        return self.queues()

    def queues(self) -> tuple[str, ...]:
        """Return the default queue, the declared queues, and those named by tasks and router
        mappings."""
        self.load()
        named = [task.policy.queue for task in self.tasks if task.policy.queue]
        if self.routing.active:
            named += [queue for task in self.tasks for queue in self.routing.queues(task.policy)]
        return tuple(dict.fromkeys((self.config.default_queue, *self.config.queues, *named)))

    def register_codec(
        self,
        kind: type[T],
        *,
        encode: Callable[[T], Any],
        decode: Callable[[Any], T],
        name: str | None = None,
    ) -> None:
        """Allow a custom type in arguments and results.

        >>> app.register_codec(Money, encode=Money.to_dict, decode=Money.from_dict)
        """
        self.codecs.register_type(kind, encode=encode, decode=decode, name=name)

    def add_codec(self, codec: Codec) -> None:
        """Add a serialization format, which a task or call selects by name."""
        self.codecs.register(codec)

    def add_sink(self, sink: EventSink) -> None:
        """Send this app's events to ``sink``, in addition to the existing sinks."""
        self.emitter.add(sink)
        if isinstance(sink, AttachedSink):
            sink.attach(self)

    def add_middleware(self, middleware: Middleware) -> None:
        """Run ``middleware`` around submits and runs, inside the middleware added before."""
        self.middleware.add(middleware)
        for each in self.tasks:
            each.find_injected(self)

    def add_hook(self, hook: WorkerHook) -> None:
        """Call ``hook`` for every worker that runs this app's jobs, and for its child processes."""
        self.hooks.append(hook)

    def detect_sentry(self) -> None:
        """Start to report to Sentry if the program has initialized it. That can happen at any
        time, so this is called before each submit and each run."""
        if "sentry_sdk" in sys.modules and self._front_end.awaits_sentry:
            self._front_end.awaits_sentry = not all(attach(self) for attach in SENTRY_HOOKS)

    def load_plugins(self, *modules: str | ModuleType | Iterable[str | ModuleType]) -> None:
        """Load plugin modules that have no entry point. Each must define ``register(plugins)``.

        Takes modules or their names, and loads each once. Raises `ConfigError`.

        >>> app.load_plugins("mycompany.queues")
        """
        self.plugins.load(*modules)

    def write_events(self, where: str) -> None:
        """Replace ``config.events``: ``stdout`` or ``stderr`` (JSON lines), ``otel``,
        ``plugin:NAME``, or ``none`` (also spelt ``null``)."""
        if self._configured_sink is not None:
            self.emitter.remove(self._configured_sink)
            if isinstance(self._configured_sink, AttachedSink):
                self._configured_sink.detach(self)
            self._configured_sink = None
        if where in ("none", "null"):
            return
        if where.startswith(PREFIX):
            sink = self.plugins.make_sink(where)
        elif where in NAMED_SINKS:
            sink = NAMED_SINKS[where]()
        else:
            sink = JsonLinesSink(getattr(sys, where))
        self._configured_sink = sink
        self.add_sink(sink)

    # -- schedules ---------------------------------------------------------------------------

    def schedule(self, *schedules: Schedule, default_tz: str = "UTC") -> None:
        """Define schedules. Any running worker or ``taskmq beat`` enqueues them when they are due.

        ``default_tz`` replaces the default time zone, ``UTC``, in cron schedules. Raises
        `ConfigError` for a duplicate name.

        >>> app.schedule(cron("shop.report", "0 9 * * *"), every("shop.clean_up", seconds=300))
        """
        names = {schedule.name for schedule in self.schedules}
        for schedule in schedules:
            if schedule.name in names:
                raise ConfigError(
                    f"two schedules are named {schedule.name!r}: give one a different name="
                )
            names.add(schedule.name)
            self.schedules.append(schedule.with_default_tz(default_tz))

    # -- submitting --------------------------------------------------------------------------

    def call(self, name: str, /, *args: Any, **kwargs: Any) -> Call[Any]:
        """Build a call from a task name. The task need not be registered in this process.

        >>> app.call("shop.send", "a@b.com").options(queue="email").submit()
        """
        task = self.tasks.find(name)
        if task is None:
            task = FunctionTask(lambda *args, **kwargs: None, name=name)
            task.bind(self)
        return Call(task, args, kwargs)

    @loop_safe
    def submit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        """Store one job; see `Task.submit`."""
        if "sentry_sdk" in sys.modules:  # saves most programs a call
            self.detect_sentry()
        if self.routing.active or self.middleware.wraps_submits:
            return self.submit_many([call], connection=connection)[0]
        now = self.clock.now()
        sealed = (self._envelope_builder.seal(call, now),)
        (stored,) = store_jobs(self, sealed, now, connection)
        if self._eager is not None:
            self._eager.run(self.transport)
        return Result(self, stored.job_id, task=call.task, created=stored.created)

    @loop_safe
    def submit_many(
        self, calls: Sequence[Call[R]], *, connection: object | None = None
    ) -> list[Result[R]]:
        """Store jobs of any of this app's tasks atomically, in order, in one round trip.

        With ``connection``, they are part of the transaction that is open on it.
        """
        wrapped = self.middleware.wraps_submits
        calls, now = self.before_submit(calls), self.clock.now()
        try:
            stored = store_jobs(self, self._envelope_builder.seal_many(calls, now), now, connection)
        except BaseException as error:
            if wrapped:
                self.middleware.on_submit_error(calls, error)
            raise
        if wrapped:
            self.middleware.after_submit(calls, [one.job_id for one in stored])
        if self._eager is not None:
            self._eager.run(self.transport)
        return [
            Result(self, one.job_id, call.task, one.created)  # positional is twice as fast
            for one, call in zip(stored, calls, strict=True)
        ]

    @loop_safe
    def before_submit(self, calls: Sequence[Call[Any]]) -> Sequence[Call[Any]]:
        """Pass calls through the routers and then `MiddlewareChain.before_submit`."""
        if "sentry_sdk" in sys.modules:
            self.detect_sentry()
        if self.routing.active:
            calls = [self.routing.apply(call) for call in calls]
        return self.middleware.before_submit(calls) if self.middleware.wraps_submits else calls

    async def asubmit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        """`submit` for asyncio callers. ``connection`` can be async."""
        session = (
            self._loop_session() if connection is None and not has_transaction_thread() else None
        )
        if session is not None and not runs_blocking_code(self, call.task.policy.router):
            return await submit_on_loop(self, session, call)
        return await submit_in_thread(self.submit, call, connection=connection)

    async def asubmit_many(
        self, calls: Sequence[Call[R]], *, connection: object | None = None
    ) -> list[Result[R]]:
        """`submit_many` for asyncio callers, like `asubmit`."""
        return await submit_in_thread(self.submit_many, calls, connection=connection)

    def result(self, job_id: str) -> Result[Any]:
        """Return the handle of a job, given its id."""
        return Result(self, job_id)

    def jobs(
        self,
        *,
        task: str | Task[..., Any] | None = None,
        queue: str | None = None,
        state: str | JobState | None = None,
        arguments: Mapping[str, object] | None = None,
    ) -> Iterator[Result[Any]]:
        """Yield the handles of the jobs that match every filter, newest first, a page at a time.

        ``state`` takes what ``taskmq jobs --state`` does. ``arguments`` matches exactly, by
        parameter name. The loop may revoke, reschedule or forget its jobs. Raises `ConfigError` at
        once for an invalid filter, and after the last match if it could not compare the arguments
        of an unfinished job of ``task``.

        >>> for job in app.jobs(task=remind, state="delayed", arguments={"customer": 42}):
        ...     job.revoke()
        """
        from .client.job_query import JobQuery  # most programs never search

        return iter(JobQuery(self, task, queue, state, arguments))

    def ajobs(
        self,
        *,
        task: str | Task[..., Any] | None = None,
        queue: str | None = None,
        state: str | JobState | None = None,
        arguments: Mapping[str, object] | None = None,
    ) -> AsyncIterator[Result[Any]]:
        """`jobs` for ``async for``. Pages are read and compared in a thread."""
        from .client.job_query import JobQuery  # most programs never search

        return aiter(JobQuery(self, task, queue, state, arguments))

    def prepared(self, call: Call[R]) -> Call[R]:
        """Precompute the shared envelope fields of a call that serves as a template.

        Copies made with ``msgspec.structs.replace`` may differ only in ``id``, ``args`` and
        ``kwargs``. A call whose fields depend on the time or the arguments is returned unchanged.
        Raises `ConfigError`.
        """
        return self._envelope_builder.prepared(call, self.clock.now())

    def seal(self, call: Call[Any], now: float) -> Sealed:
        """Encode a call as an envelope, check its size, and offload large arguments."""
        return self._envelope_builder.seal(call, now)

    def seal_many(self, calls: Sequence[Call[Any]], now: float) -> list[Sealed]:
        """Like `seal`, for a batch."""
        return self._envelope_builder.seal_many(calls, now)

    def seal_envelope(self, envelope: Envelope) -> Sealed:
        """Encode an envelope for storage, and offload large arguments."""
        return self._envelope_builder.seal_envelope(envelope)

    def fetch(self, envelope: Envelope) -> Envelope:
        """Return the envelope with any offloaded arguments loaded back into it."""
        return self._envelope_builder.fetch(envelope)

    def _masked(
        self,
        text: str,
        envelope: Envelope,
        delivery: Delivery | None = None,
        field: str | None = None,
    ) -> str:
        """``text`` without a job's secrets. The redaction hook gets it as ``field``, if given."""
        from .masking.output import MaskedEnvelope, mask  # most jobs never need it

        return text and str(mask(text, [MaskedEnvelope(self, envelope, delivery)], field))

    def arguments_of(self, envelope: Envelope) -> tuple[list[Any], dict[str, Any]]:
        """Decode the arguments of an envelope. Raises `DecodeError` and `PayloadUnavailable`."""
        is_offloaded = envelope.codec == OFFLOADED and has_arguments(envelope)
        fetched = self.fetch(envelope) if is_offloaded else envelope
        return decode_arguments(fetched, self.codecs)

    # -- the store ---------------------------------------------------------------------------

    @property
    def transport(self) -> Transport:
        """The store, opened on first use. Raises `ConfigError` or `TransportError`."""
        if self._no_transport:
            raise TransportError(self._no_transport)
        if self._transport is None:
            with self._opening:  # two threads must not end up with two stores
                if self._transport is None:
                    self._transport = self._wrapped(self._open())
        return self._transport

    def _loop_session(self) -> LoopSession | None:
        """The running event loop's access to the store, if that is open and provides it."""
        store = self._transport
        if not isinstance(store, HasLoopIO) or self._no_transport or self._eager is not None:
            return None
        if not are_loop_safe(store.enqueue, store.get):
            return None
        return self._loop_sessions.current(store, self.config.publish_timeout)

    @cached_property
    def _loop_sessions(self) -> LoopSessions:
        from .client.loop_sessions import LoopSessions  # sync programs do not need asyncio

        return LoopSessions()

    def wrap_transport(self, wrapper: Callable[[Transport], Transport]) -> None:
        """Use ``wrapper(store)`` in place of the store, to give workers another source of jobs."""
        with self._opening:
            self._wrappers.append(wrapper)
            if self._transport is not None and not self.is_eager:
                self._transport = wrapper(self._transport)

    def _wrapped(self, store: Transport) -> Transport:
        store = with_encryption(store, self.config, self.clock)
        for wrapper in () if self.is_eager else self._wrappers:
            store = wrapper(store)
        return store

    def _open(self) -> Transport:
        if self._eager is not None:
            return self._eager.open()
        if isinstance(self.config.transport, GivenTransport):
            given: Transport = self.config.transport.instance
            self._check_required(given)
            return given
        transport = None if self.foreign is None else self.foreign.open_transport()
        if transport is None:
            transport = self.plugins.open_transport(self.config.transport, clock=self.clock)
        try:
            self._check_required(transport)
        except ConfigError:
            transport.close()
            raise
        if self.config.transport is DEFAULT_TRANSPORT and self._front_end.explains_mistakes:
            from .client.default_store import DefaultStoreWatch  # most apps name a store

            self.default_store = DefaultStoreWatch(transport)
        return transport

    def _check_required(self, transport: Transport) -> None:
        if self.config.require:  # reading the capabilities may connect
            check_required(self.config.require, self.store_name, transport.capabilities)

    @cached_property
    def outbox(self) -> Outbox | None:
        """Holds jobs submitted with ``connection=`` until a worker relays them, if configured."""
        return make_outbox(self.config, lambda: self.transport)

    @property
    def job_store(self) -> Transport:
        """`transport` for the program's own calls; see `view_for_handles`."""
        return view_for_handles(self.transport, None if self.is_eager else self.outbox)

    @property
    def capabilities(self) -> Capabilities | None:
        """The store's capabilities; ``None`` in a child process without access to the store."""
        return None if self._no_transport else self.transport.capabilities

    @property
    def display_timezone(self) -> str:
        """The name of the zone in which the dashboard and the commands show times."""
        return self.config.timezone

    @cached_property
    def store_name(self) -> str:
        """The store's name for messages: its URL scheme (a full URL may contain a password), or the
        class name of a transport that was passed in."""
        if self._eager is not None:
            return "memory:// (eager)"
        return self.config.transport.partition("://")[0] + "://"

    def check_needs(self) -> None:
        """Check that the store supports the app's tasks and queues, and open the payload store.

        A worker calls this when it starts; jobs are checked on submission. Raises `ConfigError`, or
        `TransportError` if the store cannot be opened.
        """
        if self.offload is not None:
            _ = self.offload.store
        has = self.transport.capabilities
        check_tasks_and_queues(self.tasks, self.config.queues, self.store_name, has)

    @without_retries()
    def _save_progress(self, report: progress.Report) -> None:
        try:
            progress.save(self.transport, report)
        except TransportError as error:
            logger.warning("the progress of job %s was not stored: %s", report.job_id, error)

    def deny_transport(self, reason: str) -> None:
        """Make every use of the store raise `TransportError` with ``reason``. For child processes
        that cannot reach their parent's store."""
        self._no_transport = reason

    @property
    def is_eager(self) -> bool:
        """Whether jobs run in the thread that submits them or waits for them."""
        return self._eager is not None

    def run_eagerly(self, job_id: str) -> bool:
        """In eager mode, run jobs until ``job_id`` has finished or none is left. Return whether the
        app is eager."""
        if self._eager is None:
            return False
        self._eager.finish(self.transport, job_id)
        return True

    def close(self) -> None:
        """Close the store. The next use reopens it; an in-memory store loses its jobs."""
        watch, self.default_store = self.default_store, None
        if watch is not None:
            watch.check()
        if self.spool is not None:
            self.spool.close()
        if (outbox := vars(self).pop("outbox", None)) is not None:
            outbox.close()
        if "_loop_sessions" in vars(self):
            self._loop_sessions.close()
        transport, self._transport = self._transport, None
        if transport is not None and not isinstance(self.config.transport, GivenTransport):
            transport.close()

    def __enter__(self) -> App:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


task = decorators.task
