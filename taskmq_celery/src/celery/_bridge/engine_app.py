"""The `taskmq.App` behind a Celery app, and how it is built from the app's settings.

Other modules get it from `celery._bridge.engine.engine_for`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from kombu.serialization import registry
from msgspec.structs import replace

import taskmq
from celery._bridge.app.operator_ports import CeleryOperatorPorts
from celery._bridge.app.task_decorators import check_decorators
from celery.local import Proxy
from taskmq import errors
from taskmq.base.first_use import driver_imports
from taskmq.frontend.tasks import STEP_TASKS, Runtime
from taskmq.jobs.key_scopes import undeclared_headers
from taskmq_celery.codec import codec_name, kombu_codecs
from taskmq_celery.configuration.checks import check_settings
from taskmq_celery.configuration.engine_config import native_config
from taskmq_celery.configuration.task_options import check_store, has_options
from taskmq_celery.message import custom_headers
from taskmq_celery.wire.mode import Mode, awaits_lua_probe, connection_settings, is_signed, mode_of
from taskmq_celery.wire.policy import WorkerPolicy

from .engine import Built, MemoryStores, live_url
from .execution.jobs import AppWithCeleryJobs
from .front_end import CeleryFrontEnd

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.redis.result_writer import ResultWriter

__all__ = ["CeleryEngine", "build_engine"]


class _CeleryRuntime(Runtime):
    app: CeleryEngine

    @property
    def job_store(self) -> taskmq.Transport:
        """Without an outbox a Celery app has no aliases, so an unknown id costs no further read."""
        return self.transport if self.config.outbox is None else super().job_store

    def before_submit(self, calls: Sequence[taskmq.Call[Any]]) -> Sequence[taskmq.Call[Any]]:
        if calls and calls[-1].task.name in STEP_TASKS:  # with the children of `ctx.run`
            from .steps.children import expanded

            # Workers would refuse the unsigned jobs, and the parent would hang.
            if is_signed(self.app._celery_app.conf):
                raise errors.ConfigError(
                    "ctx.run and signal(connection=) need built-in jobs, which cannot be signed. "
                    "Send the task with delay(), and let it answer with signal()"
                )
            calls = list(expanded(self.app._celery_app, self.app, calls))
        return super().before_submit(calls)


class CeleryEngine(AppWithCeleryJobs):
    """The engine's side of one Celery app."""

    _runtime_class = _CeleryRuntime
    _front_end_class = CeleryFrontEnd

    def __init__(
        self,
        app: Celery,
        config: taskmq.Config,
        transport: taskmq.Transport | None,
        result_writer: ResultWriter | None = None,
    ) -> None:
        super().__init__(app, config, transport)
        self._runtime.operator_ports = CeleryOperatorPorts(app)
        self.result_writer = result_writer
        self.celery_conf = conf = app.conf
        serializer = registry.type_to_name.get(conf.result_serializer, conf.result_serializer)
        self.result_codec = (
            codec_name(serializer) if conf.value_set_for("result_serializer") else None
        )
        if (native := app._native_app) is not None:
            self._runtime.hooks = list(native._runtime.hooks)
            self._runtime.emitter = native._runtime.emitter
        for codec in kombu_codecs(conf, conf.accept_content).values():
            self.add_codec(codec)
        self._result_codecs = kombu_codecs(conf, conf.result_accept_content or conf.accept_content)
        self._register_internal_jobs()
        if app.finalized:
            self._register_all()

    def load(self) -> None:
        """Complete the Celery app: a worker calls this when it starts."""
        super().load()
        self._celery_app.finalize(auto=True)
        self._register_all()
        for task in filter(has_options, self._celery_app._tasks.values()):
            check_store(self._celery_app, task)
        if self._runtime.child_index is None:
            for name, each in list(self._celery_app._tasks.items()):
                check_decorators(name, each.run)

    def for_worker(self, **changes: Any) -> CeleryEngine:
        """A new engine on the same store, with these fields of `taskmq.Config` changed."""
        app = self._celery_app
        transport = WorkerPolicy.around(app, self.transport)
        return CeleryEngine(app, self.config.replace(**changes), transport, self.result_writer)

    def scoped(self, call: taskmq.Call[Any]) -> taskmq.Call[Any]:
        """A Celery task's call with the ``scope_headers`` of ``app.engine``'s middleware. If it
        can be merged, sealing it refuses a custom header that no middleware has named."""
        native = self._celery_app._native_app or self
        call = native._runtime.middleware.scoped(call)
        if call.with_.unique is False:
            return call
        custom = custom_headers(call.with_.headers or {})
        unscoped = undeclared_headers(custom, native._runtime.middleware.trace_headers)
        return replace(call, unscoped_headers=unscoped)


def build_engine(app: Celery, before: Built | None, memory_stores: MemoryStores) -> Built:
    """An engine for the app's current settings, on the previous one's store where possible."""
    if isinstance(app, Proxy):  # current_app may stand for another app later
        app = app._get_current_object()
    conf = app.conf
    conf.load()  # may change the revision
    check_settings(conf)
    mode = mode_of(app)
    is_provisional = awaits_lua_probe(conf)
    config, connection = native_config(conf), connection_settings(conf, mode)
    transport, writer, workers = None, None, WeakSet[CeleryEngine]()
    if before is not None and before.pid == os.getpid():
        if before.connection == connection:
            # Keep the store, or a changed setting would empty an in-memory one.
            transport, workers = before.engine.transport, before.workers
            writer = before.engine.result_writer
        elif not before.workers:
            before.engine.close()
    in_memory = config.transport.startswith("memory://")
    if in_memory and transport is None:
        transport = memory_stores.get((os.getpid(), config.transport))
    if transport is None:
        transport, writer = _open_transport(app, mode)
    engine = CeleryEngine(app, config, transport, writer)
    opened = engine.transport  # opens the store, while no other thread can
    if in_memory:
        from .control.memory_queues import show_in_kombu  # loads kombu's memory transport

        memory_stores[os.getpid(), config.transport] = opened
        show_in_kombu(app)
    app._templates.clear()  # those of jobs refer to the previous engine
    key = os.getpid(), conf.revision, live_url(conf)
    return Built(*key, engine, workers, connection, mode, is_provisional)


def _open_transport(app: Celery, mode: Mode) -> tuple[taskmq.Transport | None, ResultWriter | None]:
    """The transport over Celery's queues, and its result writer if it has one. There is no
    transport for a store that the engine opens by URL."""
    if not mode.has_celery_queues:
        return None, None
    if mode.has_lua_intake:  # each package needs its broker's client library
        with driver_imports:
            from taskmq_celery.wire.redis.transport import open_transport

        wire = open_transport(app)
        return wire, wire.result_writer
    with driver_imports:
        from taskmq_celery.wire.broker.combined import BrokerTransport

    return BrokerTransport(app), None
