"""The `App` class, which ties together a program's configuration, tasks, codecs and transport."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial, wraps
from types import ModuleType
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

from .admin.dead_letters import DeadLetterBox
from .base.clock import Clock, SystemClock
from .base.first_use import SetupLock
from .base.introspection.overrides import loop_safe
from .base.name_advice import explain_attributes, explain_keywords
from .call import Call
from .client.async_submit import runs_blocking_code, submit_on_loop
from .client.enqueue import store_jobs
from .client.extension_points import LOAD_HOOKS
from .client.front_end import FrontEnd, front_end_class_of
from .client.named_calls import MAX_NAMES, TaskByName
from .client.queue_operations import QueueOperations
from .client.results.result import Result
from .client.runtime import Runtime
from .codec import Codec, CodecRegistry
from .codec.payload_references import OFFLOADED
from .config import Config
from .errors import ConfigError
from .events import AttachedSink, EventSink
from .execution.builtin_tasks import builtin_tasks
from .hooks import WorkerHook, check_hook
from .jobs.envelope import Envelope, decode_arguments, has_arguments
from .plugins import Plugins
from .tasks import binding, decorators
from .tasks.adoption import INCLUDED, set_adopter
from .tasks.function_tasks import TaskBase
from .tasks.middleware import Middleware
from .tasks.registration import TaskRegistration
from .tasks.registry import Registry
from .tasks.retry_policies import resolve_retry
from .tasks.routing import Router, Routing
from .tasks.task import Task
from .transport import Capabilities, Transport
from .transport.to_thread import has_transaction_thread, submit_in_thread

if TYPE_CHECKING:
    from .client.limits import Limits
    from .client.outbox import Outbox
    from .client.spool import Spool
    from .payloads import PayloadStore
    from .schedule import Schedule
    from .states import JobState

__all__ = ["App", "task"]

R = TypeVar("R")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


def _explain_settings(init: F) -> F:
    """Say where a keyword of `Config` belongs, if `App` gets it."""

    @wraps(init)
    def checked(*args: Any, **kwargs: Any) -> Any:
        for name in kwargs.keys() & Config.__dataclass_fields__.keys() - {"transport", "payloads"}:
            raise TypeError(f"{name} is a setting: write App(Config({name}=...))")
        return init(*args, **kwargs)

    return cast("F", checked)


@explain_attributes("app")
class App(TaskRegistration, QueueOperations):
    """A program's tasks and the store that holds their jobs. A process can have several apps.

    >>> app = App(Config(transport="sqlite:///jobs.db"))
    >>> @app.task(queue="email")
    ... def send(to: str) -> str: ...

    No connection is opened until the first job is submitted or read. Raises `ConfigError`.

    - ``config``: the settings. By default they come from the environment (`Config.from_env`).
    - ``include``: modules whose ``@task`` functions belong to this app. Workers import them.
    - ``adopt``: also take every ``@task`` function that no other app includes.
    - ``setup``: called once before those imports, for example ``django.setup``.
    - ``base``: the default base class of the app's tasks.
    - ``transport``, ``payloads``: open stores, to use in place of those that ``config`` names.
      ``transport`` can also be a URL.
    - ``middleware``: `Middleware` that runs around every submit and every job.
    - ``router``: chooses the queue of each job.
    """

    _runtime_class: ClassVar[type[Runtime]] = Runtime
    _front_end_class: ClassVar[type[FrontEnd]] = FrontEnd

    @explain_keywords
    @_explain_settings
    def __init__(
        self,
        config: Config | None = None,
        *,
        include: Sequence[str] = (),
        adopt: bool = False,
        setup: Callable[[], object] | None = None,
        base: TaskBase | None = None,
        transport: Transport | str | None = None,
        clock: Clock | None = None,
        payloads: PayloadStore | None = None,
        middleware: Iterable[Middleware] = (),
        router: Router | None = None,
    ) -> None:
        given: object = config
        if given and isinstance(given, str):
            raise ConfigError('App takes a Config, not a name or URL: App(Config(transport="..."))')
        if isinstance(transport, str):
            config, transport = (config or Config.from_env()).replace(transport=transport), None
        runtime = self._runtime_class(self, clock or SystemClock(), transport, middleware, router)
        self._runtime = runtime
        runtime.front_end = front_end_class_of(type(self))(self)
        runtime.tasks = Registry(builtin_tasks(runtime))
        self.tasks: Registry[Task[..., Any]] = runtime.tasks
        """The registered tasks."""
        self.dead_letters: DeadLetterBox = runtime.dead_letters
        """The jobs that have failed for good."""
        self.plugins: Plugins = runtime.plugins
        """The app's plugins; see `load_plugins`."""
        self._named_tasks: dict[str, TaskByName] = {}  # making one costs more than a submit
        self._adopts = adopt
        self._base = base
        self._setup = setup
        self._include = list(include)
        for module in self._include:
            INCLUDED.setdefault(module, self)
        self._loading = SetupLock()
        runtime.configure(config or Config.from_env(), payloads)
        if transport is not None:
            runtime.use_given_store(transport)
        runtime.seeks_host = type(runtime.front_end) is FrontEnd  # other APIs have their own rules
        if adopt:
            set_adopter(self)

    @property
    def config(self) -> Config:
        """The settings."""
        return self._runtime.config

    @config.setter
    def config(self, config: Config) -> None:
        self._runtime.config = config

    @property
    def routing(self) -> Routing:
        """The app's routers. Add one with ``app.routing.add(router)``."""
        return self._runtime.routing

    @property
    def schedules(self) -> list[Schedule]:
        """The schedules defined in code; see `schedule`."""
        return self._runtime.schedules

    # -- loading -----------------------------------------------------------------------------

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
        if "sqlalchemy.orm" in sys.modules or "django.db" in sys.modules:
            from .transactions.watch import track_sessions

            track_sessions()
        runtime = self._runtime
        is_late = runtime.reads_settings_later
        policies = self.config.retry_policies if is_late else runtime.retry_policies
        for task in self.tasks:
            resolve_retry(task, policies, must_exist=True)
            if task.policy.codec is not None:
                runtime.codecs.want(task.policy.codec)
        if runtime.wants_foreign:
            runtime.wants_foreign = False
            runtime.foreign = runtime.front_end.foreign_jobs()
            if runtime.foreign is not None:
                runtime.foreign.prepare()
            is_broker = self.config.transport.startswith(("amqp", "redis", "unix"))
            if runtime.foreign and is_broker and not runtime.is_store_given:
                self.close()  # An open store does not read Celery's queues.

    def queues(self) -> tuple[str, ...]:
        """Return the queues that a worker serves by default: the default queue, the declared
        queues, and those that tasks and router mappings name."""
        self.load()
        named = [task.policy.queue for task in self.tasks if task.policy.queue]
        if self.routing.active:
            named += [queue for task in self.tasks for queue in self.routing.queues(task.policy)]
        return tuple(dict.fromkeys((self.config.default_queue, *self.config.queues, *named)))

    def add_sink(self, sink: EventSink) -> None:
        """Send this app's events to ``sink``, in addition to the existing sinks."""
        self._runtime.emitter.add(sink)
        if isinstance(sink, AttachedSink):
            sink.attach(self)

    def add_middleware(self, middleware: Middleware) -> None:
        """Run ``middleware`` around submits and runs, inside the middleware added before."""
        self._runtime.middleware.add(middleware)
        for each in self.tasks:
            binding.find_injected(each, self._runtime.middleware)

    def add_hook(self, hook: WorkerHook) -> None:
        """Call ``hook`` for every worker that runs this app's jobs, and for its child processes."""
        check_hook(hook)
        self._runtime.hooks.append(hook)

    @property
    def send_to_worker(self) -> Callable[[bytes], None] | None:
        """In a child process: passes a message to `WorkerHook.on_child_message`."""
        return self._runtime.send_to_worker

    def load_plugins(self, *modules: str | ModuleType | Iterable[str | ModuleType]) -> None:
        """Load plugin modules that have no entry point. Each must define ``register(plugins)``.

        Takes modules or their names, and loads each once. Raises `ConfigError`.

        >>> app.load_plugins("shop.plugin")
        """
        self.plugins.load(*modules)

    # -- codecs ------------------------------------------------------------------------------

    @cached_property
    def limits(self) -> Limits:
        """Lists and overrides the rate and concurrency limits of all workers."""
        from .client.limits import Limits  # only operators need it

        return Limits(self._runtime)

    @property
    def codecs(self) -> CodecRegistry:
        """The serialization formats. ``app.codecs.add_adapter`` adds a family of types."""
        return self._runtime.codecs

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

    def arguments_of(self, envelope: Envelope) -> tuple[list[Any], dict[str, Any]]:
        """Decode the arguments of an envelope. Raises `DecodeError` and `PayloadUnavailable`."""
        runtime = self._runtime
        is_offloaded = envelope.codec == OFFLOADED and has_arguments(envelope)
        fetched = runtime.fetch(envelope) if is_offloaded else envelope
        return decode_arguments(fetched, runtime.codecs)

    # -- schedules ---------------------------------------------------------------------------

    def schedule(self, *schedules: Schedule, default_tz: str | None = None) -> None:
        """Define schedules. Any running worker or ``taskmq beat`` enqueues them when they are due.

        A cron schedule without ``tz=`` gets ``default_tz``, or else the setting ``timezone``.
        Raises `ConfigError` for a duplicate name.

        >>> app.schedule(cron("shop.report", "0 9 * * *"), every("shop.clean_up", seconds=300))
        """
        names = {schedule.name for schedule in self.schedules}
        for schedule in schedules:
            if schedule.name in names:
                raise ConfigError(
                    f"two schedules are named {schedule.name!r}: give one a different name="
                )
            names.add(schedule.name)
            self.schedules.append(schedule.with_default_tz(default_tz or self.config.timezone))

    # -- submitting --------------------------------------------------------------------------

    def call(self, name: str, /, *args: Any, **kwargs: Any) -> Call[Any]:
        """Build a call from a task name. The task need not be registered in this process: the call
        then gets the queue, order, keys and limits that a worker has declared.

        >>> app.call("shop.send", "a@b.com").submit()
        """
        task = self.tasks.find(name)
        if task is None and (task := self._named_tasks.get(name)) is None:
            task = TaskByName(name)
            binding.bind(task, self)
            if len(self._named_tasks) >= MAX_NAMES:
                self._named_tasks.clear()
            self._named_tasks[name] = task
        return Call(task, args, kwargs)

    @loop_safe
    def submit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        """Store one job; see `Task.submit`."""
        runtime = self._runtime
        if "sentry_sdk" in sys.modules:  # saves most programs a call
            runtime.detect_sentry()
        host = runtime.current_host() if "django.db" in sys.modules else None
        needs_host = host is not None and (connection is not None or host.transactions())
        if needs_host or runtime.routing.active or runtime.middleware.wraps_submits:
            return self.submit_many([call], connection=connection)[0]
        now = runtime.clock.now()
        sealed = (runtime.envelope_builder.seal(call, now),)
        (stored,) = store_jobs(runtime, sealed, now, connection)
        if runtime.eager is not None:
            runtime.eager.run(runtime.transport)
        return Result(self, stored.job_id, task=call.task, created=stored.created)

    @loop_safe
    def submit_many(
        self, calls: Sequence[Call[R]], *, connection: object | None = None
    ) -> list[Result[R]]:
        """Store jobs of any of this app's tasks atomically, in order, in one round trip.

        With ``connection``, they are part of its open transaction. A very large batch is stored in
        slices, and is still all or none.
        """
        if (host := self._runtime.current_host()) is None:
            return _submit_now(self, calls, connection)
        return host.submit_many(calls, connection, partial(_submit_now, self, calls))

    async def asubmit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        """`submit` for asyncio callers. ``connection`` can be async."""
        runtime = self._runtime
        has_transaction = connection is not None or has_transaction_thread()
        session = None if has_transaction else runtime.loop_session()
        if session is not None and not runs_blocking_code(runtime, call.task.policy.router):
            return await submit_on_loop(runtime, session, call)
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
        from .client.job_query import JobQuery  # it loads the masking rules, which is slow

        return iter(JobQuery(self._runtime, task, queue, state, arguments))

    def ajobs(
        self,
        *,
        task: str | Task[..., Any] | None = None,
        queue: str | None = None,
        state: str | JobState | None = None,
        arguments: Mapping[str, object] | None = None,
    ) -> AsyncIterator[Result[Any]]:
        """`jobs` for ``async for``. Pages are read and compared in a thread."""
        from .client.job_query import JobQuery  # see `jobs`

        return aiter(JobQuery(self._runtime, task, queue, state, arguments))

    # -- the store ---------------------------------------------------------------------------

    @property
    def transport(self) -> Transport:
        """The store, opened on first use. Raises `ConfigError` or `TransportError`."""
        return self._runtime.transport

    @property
    def capabilities(self) -> Capabilities | None:
        """The store's capabilities; ``None`` in a child process without access to the store."""
        return self._runtime.capabilities

    @property
    def outbox(self) -> Outbox | None:
        """Holds jobs submitted with ``connection=`` until a worker relays them, if configured."""
        return self._runtime.outbox

    @property
    def spool(self) -> Spool | None:
        """Holds jobs on this host during a store outage, if configured."""
        return self._runtime.spool

    def wrap_transport(self, wrapper: Callable[[Transport], Transport]) -> None:
        """Use ``wrapper(store)`` in place of the store, to give workers another source of jobs."""
        self._runtime.wrap_transport(wrapper)

    def close(self) -> None:
        """Close the store. The next use reopens it; an in-memory store loses its jobs."""
        self._runtime.close()

    def __enter__(self) -> App:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


def _submit_now(app: App, calls: Sequence[Call[R]], connection: object | None) -> list[Result[R]]:
    runtime = app._runtime
    wrapped = runtime.middleware.wraps_submits
    calls, now = runtime.before_submit(calls), runtime.clock.now()
    try:
        sealed = runtime.envelope_builder.seal_many(calls, now)
        stored = store_jobs(runtime, sealed, now, connection)
    except BaseException as error:
        if wrapped:
            runtime.middleware.on_submit_error(calls, error)
        raise
    if wrapped:
        runtime.middleware.after_submit(calls, [one.job_id for one in stored])
    if runtime.eager is not None:
        runtime.eager.run(runtime.transport)
    return [
        Result(app, one.job_id, call.task, one.created)  # positional is twice as fast
        for one, call in zip(stored, calls, strict=True)
    ]


task = decorators.task
