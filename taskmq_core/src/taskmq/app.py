"""The composition root: configuration, tasks, codecs, events and the transport of one program."""

from __future__ import annotations

import importlib
import logging
import pkgutil
import sys
import threading
from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import cached_property
from types import ModuleType
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, overload

from .admin.dead_letters import DeadLetterBox
from .admin.queue_control import QueueOperations
from .call import Call
from .client import decorators
from .client.adoption import INCLUDED, set_adopter
from .client.capability_checks import check_required, check_tasks_and_queues
from .client.decorators import (
    BoundTaskDecorator,
    TaskBase,
    TaskDecorator,
    apply_default_base,
    task_of,
)
from .client.enqueue import store_jobs
from .client.envelope_builder import EnvelopeBuilder
from .client.optional_stores import make_offload, make_spool
from .client.registry import Registry
from .client.result_watcher import ResultWatcher
from .client.routing import Router, Routing
from .clock import Clock, SystemClock
from .codec import Codec, CodecRegistry
from .config import Config
from .envelope import Envelope, Sealed
from .errors import ConfigError, SoftTimeLimit, TransportError
from .events import Emitter, EventSink, JsonLinesSink
from .execution.builtin_tasks import builtin_tasks
from .execution.eager import EagerRunner, SkippingClock
from .execution.foreign_jobs import ForeignJobs, celery_jobs
from .hooks import WorkerHook
from .middleware import Middleware, MiddlewareChain
from .model import progress
from .plugins import PREFIX, Plugins
from .result import Result
from .support.imports import import_task_module
from .support.to_thread import in_thread
from .tasks import CoroutineTask, FunctionTask, Task
from .transport import Capabilities, Delivery, Transport

if TYPE_CHECKING:
    from .payloads import Offload, PayloadStore
    from .schedule import Schedule
    from .spool import Spool

__all__ = ["App", "task"]

logger = logging.getLogger("taskmq.app")

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
AnyTask = TypeVar("AnyTask", bound=Task[..., Any])


class App(QueueOperations):
    """One program's tasks and the store that they go through. There may be several.

    >>> app = App(Config(transport="sqlite:///jobs.db"))
    >>> @app.task(queue="email")
    ... def send(to: str) -> str: ...

    Nothing is opened before the first job is submitted or looked at. ``include`` names modules
    with tasks made by the app-less ``@task``; `load` imports them, which a worker does when it
    starts, and such a task finds this app when it is submitted. With ``adopt=True`` the app also
    takes every app-less task of the process that no other app includes. ``setup`` is called
    once, before the modules are imported: for what they need, such as ``django.setup``. ``base``
    is the default base class of the tasks that `task` makes, and of adopted ones.
    ``transport`` is an open store to use
    instead of ``config.transport``, ``payloads`` one instead of ``config.payload_store``.
    ``middleware`` runs around submits and runs (`Middleware`); ``router`` chooses queues
    (`taskmq.client.routing.Router`).
    Without ``config``, the environment is read (`Config.from_env`). Raises `ConfigError`.
    """

    soft_limit_error: Callable[[str], Exception] = SoftTimeLimit
    """Makes what is raised in a task whose ``timeout`` is over, from a text. For a subclass whose
    tasks expect another exception."""

    child_index: int | None = None
    """In a child of the processes pool: its slot, counted from 0."""
    overlaps_children = True
    """Whether a child's replacement may start, with the same index, before that child exits."""
    hard_limit_grace = 0.0
    """Seconds between SIGTERM and SIGKILL at a ``hard_timeout``. With 0 there is no SIGTERM."""
    child_factory: Callable[[], tuple[str, bytes]] | None = None
    """For an app that no module holds: returns a ``module:function`` and the argument from which
    that function rebuilds the app in a spawned child."""

    def termination_signal(self, delivery: Delivery) -> int | None:
        """The signal that a terminated job gets before its child is killed. For subclasses."""
        return None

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
        self._real_clock: Clock = clock or SystemClock()
        self.middleware = MiddlewareChain(middleware)
        self.routing = Routing(router)
        self.tasks: Registry[Task[..., Any]] = Registry(builtin_tasks(self))
        self.plugins = Plugins()
        """What it has from outside: see `load_plugins`."""
        self.emitter = Emitter()
        self.schedules: list[Schedule] = []
        """What is to run at which instants; see `schedule`."""
        self.hooks: list[WorkerHook] = []
        """Told of every worker of this app, before the worker's own hook."""
        self.dead_letters = DeadLetterBox(self)
        self.result_watcher = ResultWatcher(lambda: self.transport)
        """Waits for the coroutines that await results."""
        self.foreign: ForeignJobs[Task[..., Any]] | None = None
        """Runs what Celery left behind; `load` sets it if ``config.drain_celery`` is on."""
        self._adopts = adopt
        self._base = base
        self._setup = setup
        self._include = list(include)
        for module in self._include:
            INCLUDED.setdefault(module, self)
        self._transport = transport
        self._given = transport is not None
        self._opening = threading.Lock()
        self._no_transport = ""
        self.save_progress: Callable[[progress.Report], None] = self._save_progress
        """Stores a progress report. A child process without a store replaces it."""
        self._configured_sink: EventSink | None = None
        self._configure(config or Config.from_env(), payloads)
        if transport is not None:
            check_required(self.config.require, self.store_name, transport.capabilities)
        if adopt:
            set_adopter(self)

    def _configure(self, config: Config, payloads: PayloadStore | None = None) -> None:
        """Build everything that depends on the config."""
        if config.eager and self._given:
            raise ConfigError("eager=True uses its own in-memory store: remove transport=")
        self.config: Config = config
        self.clock: Clock = self._real_clock
        if "codecs" not in vars(self):  # Registered types outlive a change of config.
            self.codecs: CodecRegistry = CodecRegistry(config.serializer, self.plugins.make_codec)
        self._wants_foreign = config.drain_celery and not config.eager
        self.load_plugins(*config.plugins)
        self.offload: Offload | None = make_offload(config, self.plugins, payloads)
        """What puts large arguments and results into a payload store, if there is one."""
        if self.offload is not None:
            self.codecs.fetch = self.offload.fetch_result
        self._envelope_builder = EnvelopeBuilder(config, self.codecs, self.offload)
        self.new_id = self._envelope_builder.new_id
        """Makes a job id in the format of ``config.id_format``."""
        self.spool: Spool | None = make_spool(config, lambda: self.transport)
        """What keeps jobs on this host while the store cannot be reached, if there is one."""
        eager = None
        if config.eager:
            self.clock = leaping = SkippingClock(self.clock)
            eager = EagerRunner(self, leaping)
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
        """Make a function a task of this app: ``@app.task`` or ``@app.task(queue="email")``.

        ``policy`` is what `TaskPolicy` takes. With ``bind=True`` the function gets the task
        itself as first argument (``self.request`` is the `TaskContext`). ``base`` is a subclass
        of `Task` whose hooks, policy and ``run`` hold for the function, too: see there. Raises
        `ConfigError` for an unknown option or a name that is taken.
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
        """Add a task, or a `Task` subclass (which is instantiated); gives the task back."""
        made: Any = task() if isinstance(task, type) else task
        if not isinstance(made, Task):
            raise ConfigError(f"{task!r} is not a task: use @app.task or subclass taskmq.Task")
        if not hasattr(made, "policy"):
            raise ConfigError(f"{type(made).__name__}.__init__ must call super().__init__()")
        if made.is_free_for(self):
            self.tasks.add(made)
            if self._adopts:
                apply_default_base(made, self._base)
        made.bind(self)
        return made

    def include(self, *modules: str | ModuleType) -> None:
        """Import modules and register every app-less ``@task`` found in their namespace.

        A task belongs to the first app that includes it. Raises `ConfigError` for a module that
        does not exist; an exception of the module itself is not touched.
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
        """Import the modules given as ``include=``, once, after ``setup``, and find the codecs that
        tasks name. A worker calls it when it starts. Raises `ConfigError`."""
        if self._setup is not None:
            self._setup()
            self._setup = None
        self.include(*self._include)
        self._include = []  # only now: after a failure the next call fails as well
        if (loaded := sys.modules.get("django.apps")) is not None and loaded.apps.ready:
            importlib.import_module("taskmq.integrations.django").manage_connections(self)
        for task in self.tasks:
            if task.policy.codec is not None:
                self.codecs.want(task.policy.codec)
        if self._wants_foreign:
            self._wants_foreign = False
            self.foreign = celery_jobs(self)
            if self.foreign and not self._given and self.config.transport.startswith("redis"):
                self.close()  # An open store does not read Celery's queues.

    def queues(self) -> tuple[str, ...]:
        """Every queue that the app knows of: the default one, the declared, those of its tasks and
        those in the mappings of routers."""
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
        """Let values of a type of your own travel in arguments and results.

        >>> app.register_codec(Money, encode=Money.to_dict, decode=Money.from_dict)
        """
        self.codecs.register_type(kind, encode=encode, decode=decode, name=name)

    def add_codec(self, codec: Codec) -> None:
        """Add a whole serialization format, chosen per task or call by its name."""
        self.codecs.register(codec)

    def add_sink(self, sink: EventSink) -> None:
        """Send this app's events to ``sink``, beside the others."""
        self.emitter.add(sink)

    def add_middleware(self, middleware: Middleware) -> None:
        """Run ``middleware`` around submits and runs, inside the middleware added before."""
        self.middleware.add(middleware)

    def add_hook(self, hook: WorkerHook) -> None:
        """Tell ``hook`` of every worker that runs this app's jobs, and of its children."""
        self.hooks.append(hook)

    def load_plugins(self, *modules: str | ModuleType) -> None:
        """Load plugins that are not installed as such, once for each: modules that have a
        ``register(plugins)``, or their names. Raises `ConfigError`.

        >>> app.load_plugins("mycompany.queues")
        """
        self.plugins.load(*modules)

    def write_events(self, where: str) -> None:
        """Write events as JSON lines to ``stdout`` or ``stderr`` from now on, or tell the sink
        ``plugin:NAME`` of them, instead of what ``config.events`` said; or ``none``."""
        if self._configured_sink is not None:
            self.emitter.remove(self._configured_sink)
            self._configured_sink = None
        if where == "none":
            return
        if where.startswith(PREFIX):
            self._configured_sink = self.plugins.make_sink(where)
        else:
            self._configured_sink = JsonLinesSink(getattr(sys, where))
        self.add_sink(self._configured_sink)

    # -- schedules ---------------------------------------------------------------------------

    def schedule(self, *schedules: Schedule, default_tz: str = "UTC") -> None:
        """Run tasks when they are due, wherever a worker or ``taskmq beat`` runs. Raises
        `ConfigError` for a name that is taken. ``default_tz`` replaces the default time zone,
        ``UTC``, in cron schedules.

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
        """A call of a task by its name. The task need not be known in this process.

        >>> app.call("shop.send", "a@b.com").options(queue="email").submit()
        """
        task = self.tasks.find(name)
        if task is None:
            task = FunctionTask(lambda *args, **kwargs: None, name=name)
            task.bind(self)
        return Call(task, args, kwargs)

    def submit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        """Store one job; see `Task.submit`."""
        if self.routing.active or self.middleware.wraps_submits:
            return self._submit_through_middleware([call], connection)[0]
        now = self.clock.now()
        sealed = (self._envelope_builder.seal(call, now),)
        (stored,) = store_jobs(self, sealed, now, connection)
        if self._eager is not None:
            self._eager.run(self.transport)
        return Result(self, stored.job_id, task=call.task, created=stored.created)

    def submit_many(
        self, calls: Sequence[Call[R]], *, connection: object | None = None
    ) -> list[Result[R]]:
        """Store jobs of any tasks of this app, all or none, in order, in one round trip; with a
        ``connection`` as part of the transaction that is open there."""
        if self.routing.active or self.middleware.wraps_submits:
            return self._submit_through_middleware(calls, connection)
        now = self.clock.now()
        stored = store_jobs(self, self._envelope_builder.seal_many(calls, now), now, connection)
        if self._eager is not None:
            self._eager.run(self.transport)
        return [
            Result(self, one.job_id, call.task, one.created)  # by place: half of the time
            for one, call in zip(stored, calls, strict=True)
        ]

    def before_submit(self, calls: Sequence[Call[Any]]) -> Sequence[Call[Any]]:
        """Pass calls through the routers and then `MiddlewareChain.before_submit`."""
        if self.routing.active:
            calls = [self.routing.apply(call) for call in calls]
        return self.middleware.before_submit(calls) if self.middleware.wraps_submits else calls

    def _submit_through_middleware(
        self, calls: Sequence[Call[R]], connection: object | None
    ) -> list[Result[R]]:
        calls = self.before_submit(calls)
        now = self.clock.now()
        try:
            stored = store_jobs(self, self._envelope_builder.seal_many(calls, now), now, connection)
        except BaseException as error:
            self.middleware.on_submit_error(calls, error)
            raise
        self.middleware.after_submit(calls, [one.job_id for one in stored])
        if self._eager is not None:
            self._eager.run(self.transport)
        pairs = zip(stored, calls, strict=True)
        return [Result(self, one.job_id, call.task, one.created) for one, call in pairs]

    async def asubmit(self, call: Call[R]) -> Result[R]:
        """`submit` for asyncio callers, through a thread."""
        return await in_thread(self.submit, call)

    async def asubmit_many(self, calls: Sequence[Call[R]]) -> list[Result[R]]:
        """`submit_many` for asyncio callers, through a thread."""
        return await in_thread(self.submit_many, calls)

    def result(self, job_id: str) -> Result[Any]:
        """The handle of a job that was submitted elsewhere."""
        return Result(self, job_id)

    def prepared(self, call: Call[R]) -> Call[R]:
        """The same call, from which many are made that differ in ``id``, ``args`` and ``kwargs``
        alone (by ``msgspec.structs.replace``): what these have in common is worked out, if it
        depends neither on the time nor on the arguments. Raises `ConfigError`."""
        return self._envelope_builder.prepared(call, self.clock.now())

    def seal(self, call: Call[Any], now: float) -> Sealed:
        """See `taskmq.client.envelope_builder.EnvelopeBuilder.seal`."""
        return self._envelope_builder.seal(call, now)

    def seal_many(self, calls: Sequence[Call[Any]], now: float) -> list[Sealed]:
        """See `taskmq.client.envelope_builder.EnvelopeBuilder.seal_many`."""
        return self._envelope_builder.seal_many(calls, now)

    def seal_envelope(self, envelope: Envelope) -> Sealed:
        """See `taskmq.client.envelope_builder.EnvelopeBuilder.seal_envelope`."""
        return self._envelope_builder.seal_envelope(envelope)

    def fetch(self, envelope: Envelope) -> Envelope:
        """See `taskmq.client.envelope_builder.EnvelopeBuilder.fetch`."""
        return self._envelope_builder.fetch(envelope)

    def arguments_of(self, envelope: Envelope) -> tuple[list[Any], dict[str, Any]]:
        """See `taskmq.client.envelope_builder.EnvelopeBuilder.arguments_of`."""
        return self._envelope_builder.arguments_of(envelope)

    # -- the store ---------------------------------------------------------------------------

    @property
    def transport(self) -> Transport:
        """The store, opened on first use. Raises `ConfigError` or `TransportError`."""
        if self._no_transport:
            raise TransportError(self._no_transport)
        if self._transport is None:
            with self._opening:  # two threads must not end up with two stores
                if self._transport is None:
                    self._transport = self._open()
        return self._transport

    def _open(self) -> Transport:
        if self._eager is not None:
            return self._eager.open()
        transport = None if self.foreign is None else self.foreign.open_transport()
        if transport is None:
            transport = self.plugins.open_transport(self.config.transport, clock=self.clock)
        try:
            check_required(self.config.require, self.store_name, transport.capabilities)
        except ConfigError:
            transport.close()
            raise
        return transport

    @property
    def capabilities(self) -> Capabilities | None:
        """What its store can do; ``None`` in a child process that has no access to it."""
        return None if self._no_transport else self.transport.capabilities

    @cached_property
    def store_name(self) -> str:
        """What to call its store in a message: the scheme of its URL, for a URL may have a
        password, or the class of a transport that was given."""
        if self._eager is not None:
            return "memory:// (eager)"
        if self._given:
            return type(self._transport).__name__
        return self.config.transport.partition("://")[0] + "://"

    def check_needs(self) -> None:
        """See that the store can do what the app's tasks and queues need, and that there is a
        payload store where one is configured. A worker calls it when it starts; jobs are checked
        when they are submitted. Raises `ConfigError`, and `TransportError` if the store cannot be
        opened."""
        if self.offload is not None:
            _ = self.offload.store
        has = self.transport.capabilities
        check_tasks_and_queues(self.tasks, self.config.queues, self.store_name, has)

    def _save_progress(self, report: progress.Report) -> None:
        try:
            progress.save(self.transport, report)
        except TransportError as error:
            logger.warning("the progress of job %s was not stored: %s", report.job_id, error)

    def deny_transport(self, reason: str) -> None:
        """Let every use of the store raise a `TransportError` with ``reason``: in a child process
        that has no access to the store of its parent."""
        self._no_transport = reason

    @property
    def is_eager(self) -> bool:
        """Whether jobs run in the thread that submits them or waits for them."""
        return self._eager is not None

    def run_eagerly(self, job_id: str) -> bool:
        """In eager mode, run jobs until that one is finished or none is left; otherwise do
        nothing. Whether this app is eager, so that nobody else would run it."""
        if self._eager is None:
            return False
        self._eager.finish(self.transport, job_id)
        return True

    def close(self) -> None:
        """Close the store; the next use opens it again. What was in memory is gone."""
        if self.spool is not None:
            self.spool.close()
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.close()

    def __enter__(self) -> App:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


task = decorators.task
