"""`Runtime`: the working state of an app, which the engine's parts take in place of the app."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from taskmq.admin.dead_letters import DeadLetterBox
from taskmq.base.clock import Clock
from taskmq.base.introspection.overrides import loop_safe
from taskmq.call import Call
from taskmq.codec import CodecRegistry
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.events import AttachedSink, Emitter, EventSink, JsonLinesSink
from taskmq.jobs.envelope import Envelope, Sealed, decode_arguments
from taskmq.plugins import PREFIX
from taskmq.records import JobRecord
from taskmq.tasks.middleware import Middleware, MiddlewareChain
from taskmq.tasks.retry_policies import resolve_retry
from taskmq.tasks.routing import Router, Routing
from taskmq.transport import Delivery, Transport
from taskmq.transport.to_thread import transaction_thread_finders

from .capability_checks import check_tasks_and_queues
from .envelope_builder import EnvelopeBuilder
from .extension_points import EAGER_MODE, HOST, NAMED_SINKS, SENTRY_HOOKS
from .host import Host
from .job_limits import with_current_limits
from .limit_declarations import NO_LIMITS, declared_limits
from .optional_stores import make_cipher, make_offload, make_spool
from .output_writer import OutputWriter
from .results.output_watcher import OutputWatcher
from .results.result_watcher import ResultWatcher
from .store_access import StoreAccess

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from taskmq.admin.schedules import ExternalSchedules
    from taskmq.app import App
    from taskmq.hooks import WorkerHook
    from taskmq.payloads import Offload, PayloadStore
    from taskmq.schedule import Schedule
    from taskmq.schedule.source import ScheduleSource
    from taskmq.tasks.context import TaskContext
    from taskmq.tasks.registry import Registry
    from taskmq.tasks.task import Task

    from .foreign_jobs import ForeignJobs
    from .front_end import FrontEnd
    from .outbox import Outbox

__all__ = ["Runtime"]

R = TypeVar("R")


def _import_host() -> None:
    """A process's first submit may be async. The host's import adds the finder that it needs."""
    if "django.db" in sys.modules:
        HOST[0]()


transaction_thread_finders.append(_import_host)


class Runtime(StoreAccess):
    """Each app has one, as ``app._runtime``. Users subclass `App`, so working state lives here.

    An app that finds its store or its settings in another way names a subclass in
    ``_runtime_class``.
    """

    front_end: FrontEnd
    """Set by the app, as are `tasks`: both need an app that has its runtime."""
    tasks: Registry[Task[..., Any]]

    reads_settings_later = False
    """Whether tasks can be registered before the app has its real settings."""

    host: Host | None = None
    seeks_host = False
    """Whether the app gets a `host` once the program has configured Django."""

    host_loop: AbstractEventLoop | None = None
    """The event loop of the web application that is running in this process, if any. Eager mode and
    the asyncio pool run ``async def`` tasks on it, so that they can share its connections."""

    check_new_jobs: Callable[[Sequence[Sealed]], None] | None = None
    """Set by the worker of a store that is local to this process. Raises `ConfigError` for a job
    that it cannot run."""

    child_index: int | None = None
    """In a child of the processes pool: its slot, counted from 0."""
    send_to_worker: Callable[[bytes], None] | None = None
    """In a child: passes a message about the running job to `WorkerHook.on_child_message`."""
    keep_outcome: Callable[[TaskContext, object, bytes], None] | None = None
    """In a child: takes the value or exception with which the running job is about to end. If the
    child then dies or is killed, the job is settled with that, and `WorkerHook.on_child_message`
    gets the bytes, unless they are empty. The task's hooks are called for this outcome too."""

    def __init__(
        self,
        app: App,
        clock: Clock,
        transport: Transport | None,
        middleware: Iterable[Middleware],
        router: Router | None,
    ) -> None:
        super().__init__(transport)
        self.app = app
        """To pass to users' code, and for the public methods that a subclass may override."""
        self.real_clock = clock
        self.middleware = MiddlewareChain(middleware)
        self.routing = Routing(router)
        self.emitter = Emitter()
        self.schedules: list[Schedule] = []
        """The schedules defined in code."""
        self.schedule_sources: list[ScheduleSource] = []
        """Schedules that are kept elsewhere, such as in Django's database."""
        self.hooks: list[WorkerHook] = []
        """Hooks for every worker of this app. They are called before the worker's own hook."""
        self.dead_letters = DeadLetterBox(self, self._checked_edit)
        self.result_watcher = ResultWatcher(lambda: self.job_store)
        """Waits for results on behalf of coroutines."""
        self.output_writer = OutputWriter(lambda: self.transport)
        self.output_watcher = OutputWatcher(lambda: self.transport)
        self.foreign: ForeignJobs[Task[..., Any]] | None = None
        """Runs leftover Celery jobs; `App.load` sets it if ``config.drain_celery`` is on."""
        self._configured_sink: EventSink | None = None

    # -- settings ----------------------------------------------------------------------------

    def configure(self, config: Config, payloads: PayloadStore | None = None) -> None:
        """Build everything that depends on the config."""
        if config.eager and self.is_store_given:
            raise ConfigError("eager=True uses its own in-memory store: remove transport=")
        cipher = make_cipher(config)
        self.config = config
        self.retry_policies = config.retry_policies
        """Readable before a lazy app has its settings."""
        for each in self.tasks:
            resolve_retry(each, config.retry_policies, must_exist=False)
        if "codecs" not in vars(self):  # Registered types outlive a change of config.
            self.codecs: CodecRegistry = CodecRegistry(
                config.serializer, self.plugins.make_codec, lambda s: self.front_end.handle_from(s)
            )
        self.wants_foreign = config.drain_celery and not config.eager
        self.plugins.load(*config.plugins)
        self.offload: Offload | None = make_offload(config, self.plugins, payloads, cipher, self)
        """Moves large arguments and results to the payload store, if one is configured."""
        if self.offload is not None:
            self.codecs.fetch = self.offload.fetch_result
        self.envelope_builder = EnvelopeBuilder(
            config, self.codecs, self.offload, self._store_of_declarations
        )
        self.new_id = self.envelope_builder.new_id
        """Makes a job id in the format of ``config.id_format``."""
        self.spool = make_spool(config, lambda: self.transport)
        vars(self).pop("outbox", None)
        if config.eager:
            self.eager = EAGER_MODE[0](self)  # also sets the clock
        else:
            self.clock, self.eager = self.real_clock, None
        self.write_events(config.events)

    def reconfigure(self, config: Config, payloads: PayloadStore | None = None) -> None:
        """Close the store, and continue with another config."""
        self.app.close()
        vars(self).pop("store_name", None)
        self.configure(config, payloads)

    def write_events(self, where: str) -> None:
        """Replace ``config.events``: ``stdout`` or ``stderr`` (JSON lines), ``otel``,
        ``plugin:NAME``, or ``none`` (also spelt ``null``)."""
        if self._configured_sink is not None:
            self.emitter.remove(self._configured_sink)
            if isinstance(self._configured_sink, AttachedSink):
                self._configured_sink.detach(self.app)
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
        self.app.add_sink(sink)

    def detect_sentry(self) -> None:
        """Start to report to Sentry if the program has initialized it. That can happen at any
        time, so this is called before each submit and each run."""
        if "sentry_sdk" in sys.modules and self.front_end.awaits_sentry:
            self.front_end.awaits_sentry = not all(attach(self.app) for attach in SENTRY_HOOKS)

    def _checked_edit(self, job: JobRecord, before: Envelope, after: Envelope) -> Envelope:
        """``after`` with its current limits. Raises `ConfigError` if it could not run."""
        from taskmq.admin.edit_checks import check_arguments  # only operators edit jobs
        from taskmq.admin.queue_names import check_queue

        self.app.load()
        if after.queue != before.queue:
            check_queue(self.job_store, self.app.queues(), after.queue, may_be_new=True)
        if (before.args, before.kwargs) != (after.args, after.kwargs):
            task = self.tasks.find(after.task) if self.operator_ports is None else None
            check_arguments(self, None if task is None else task._taskmq_spec, job, before, after)
        return with_current_limits(self, before, after)

    def external_schedules(self) -> list[ExternalSchedules]:
        """Those of the front end, and the schedule sources that can be listed."""
        from taskmq.admin.schedules import ExternalSchedules  # only operators list them

        self.app.load()  # a framework's integration adds its sources then
        own = [] if self.operator_ports is None else [self.operator_ports.external_schedules()]
        return [*own, *(one for one in self.schedule_sources if isinstance(one, ExternalSchedules))]

    # -- calls and envelopes -----------------------------------------------------------------

    @loop_safe
    def before_submit(self, calls: Sequence[Call[Any]]) -> Sequence[Call[Any]]:
        """Pass calls through the routers and then `MiddlewareChain.before_submit`."""
        if "sentry_sdk" in sys.modules:  # saves most programs a call
            self.detect_sentry()
        if self.routing.active:
            calls = [self.routing.apply(call) for call in calls]
        return self.middleware.before_submit(calls) if self.middleware.wraps_submits else calls

    def prepared(self, call: Call[R]) -> Call[R]:
        """Precompute the shared envelope fields of a call that serves as a template.

        Copies made with ``msgspec.structs.replace`` may differ only in ``id``, ``args`` and
        ``kwargs``. A call whose fields depend on the time or the arguments is returned unchanged.
        Raises `ConfigError`.
        """
        return self.envelope_builder.prepared(call, self.clock.now())

    def seal(self, call: Call[Any], now: float) -> Sealed:
        """Encode a call as an envelope, check its size, and offload large arguments."""
        return self.envelope_builder.seal(call, now)

    def seal_envelope(self, envelope: Envelope) -> Sealed:
        """Encode an envelope for storage, and offload large arguments."""
        return self.envelope_builder.seal_envelope(envelope)

    def fetch(self, envelope: Envelope) -> Envelope:
        """Return the envelope with any offloaded arguments loaded back into it."""
        return self.envelope_builder.fetch(envelope)

    def arguments_of(self, envelope: Envelope) -> tuple[list[Any], dict[str, Any]]:
        """`App.arguments_of`, which a subclass may override."""
        return self.app.arguments_of(envelope)

    def exact_arguments_of(self, envelope: Envelope) -> tuple[list[Any], dict[str, Any]]:
        """`arguments_of`, with an `ExactNumber` for each number that a float would change."""
        return decode_arguments(self.fetch(envelope), self.codecs.exact)

    def masked(
        self,
        text: str,
        envelope: Envelope,
        delivery: Delivery | None = None,
        field: str | None = None,
    ) -> str:
        """``text`` without a job's secrets. The redaction hook gets it as ``field``, if given."""
        from taskmq.admin.masking.output import MaskedEnvelope, mask  # most jobs never need it

        return text and str(mask(text, [MaskedEnvelope(self, envelope, delivery)], field))

    # -- the store ---------------------------------------------------------------------------

    def current_host(self) -> Host | None:
        """The `host`, after it has followed the test run. Django announces neither its setup nor a
        test, so each use of the store checks."""
        if self.seeks_host and "django.db" in sys.modules and (make := HOST[0]()):
            with self._opening:
                self.host, self.seeks_host = self.host or make(self), False
        if self.host is not None:
            self.host.follow_test_run()
        return self.host

    def follow_test_run(self) -> None:
        self.current_host()

    @property
    def outboxes(self) -> list[Outbox]:
        host = self.current_host()
        return [*super().outboxes, *(host.outboxes() if host else ())]

    def _open(self) -> Transport:
        self.front_end.before_opening_store()
        store = None if self.host is None else self.host.test_store()
        return super()._open() if store is None else store

    def _store_of_declarations(self) -> Transport | None:
        is_usable = self.front_end.has_native_tasks and not self._no_transport
        return self.transport if is_usable and not self.is_eager else None

    def own_limits(self) -> dict[str, bytes]:
        """`declared_limits` of the app. A Celery task without limits is left out: its calls are
        messages, which no store can hold."""
        self.app.load()
        own = declared_limits(self.tasks, self.app.queues(), self.config.queues)
        is_native = self.front_end.has_native_tasks
        return {rule: data for rule, data in own.items() if is_native or data != NO_LIMITS}

    def check_needs(self) -> None:
        """Check that the store supports the app's tasks and queues, and open the payload store.

        A worker calls this when it starts; jobs are checked on submission. Raises `ConfigError`, or
        `TransportError` if the store cannot be opened.
        """
        if self.offload is not None:
            _ = self.offload.store
        has = self.transport.capabilities
        check_tasks_and_queues(self.tasks, self.config.queues, self.store_name, has)
