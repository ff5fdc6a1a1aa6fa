"""How an app opens, wraps and closes its store."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from taskmq.base.clock import Clock
from taskmq.base.first_use import SetupLock, cached_property
from taskmq.base.given_transport import GivenTransport
from taskmq.config import Config
from taskmq.errors import ConfigError, TransportError
from taskmq.jobs.active_job import without_retries
from taskmq.plugins import Plugins
from taskmq.transport import Capabilities, Transport
from taskmq.transport.documents import progress
from taskmq.transport.loop_io import HasLoopIO
from taskmq.transport.wrapper_checks import checked

from .capability_checks import check_required
from .gate_reports import GateReport, GateReporter
from .optional_stores import make_outbox, view_for_handles, with_encryption

if TYPE_CHECKING:
    from taskmq.admin.operator_ports import OperatorPorts

    from .foreign_jobs import ForeignJobs
    from .loop_sessions import LoopSession, LoopSessions
    from .outbox import Outbox
    from .spool import Spool

__all__ = ["EagerMode", "StoreAccess"]

logger = logging.getLogger("taskmq.app")


class EagerMode(Protocol):
    """Runs jobs in the caller's thread; see `taskmq.execution.eager`."""

    def open(self) -> Transport: ...
    def run(self, transport: Transport) -> None: ...
    def finish(self, transport: Transport, job_id: str) -> None: ...


class StoreAccess:
    """Base class of `Runtime`: the life of an app's store, which is opened on first use. It knows
    nothing of tasks, so code that only reads and changes stored jobs takes this type."""

    config: Config
    clock: Clock
    spool: Spool | None
    """Holds jobs on this host during a store outage, if configured."""
    foreign: ForeignJobs[object] | None
    eager: EagerMode | None
    operator_ports: OperatorPorts | None = None
    close_count = 0
    """Tells a thread that polls the store to stop: its next call would reopen the store."""
    test_workers = 0
    """The number of open `taskmq.testing.worker_for` blocks."""

    def __init__(self, given: Transport | None) -> None:
        self.plugins = Plugins()
        self.opened_store = given
        """`transport`, or ``None`` until it is opened."""
        self.own_store: Transport | None = None
        """The last store that `transport` has opened. A test helper may have replaced it."""
        self.is_store_given = given is not None
        self._wrappers: list[Callable[[Transport], Transport]] = []
        self._opening = SetupLock()
        self._no_transport = ""
        self.save_progress: Callable[[progress.Report], None] = self._save_progress
        """Stores a progress report. A child process without a store replaces it."""
        self.report_to_gate: Callable[[GateReport], None] = self._report_to_gate
        """Raises `TransportError`. Such a child replaces it too."""
        self._gate_reporter = GateReporter()

    def use_given_store(self, given: Transport) -> None:
        """Check and wrap the store that was passed in. This needs the config."""
        self.store_name = type(given).__name__
        self._check_required(given)
        self.opened_store = self._wrapped(given)

    @property
    def transport(self) -> Transport:
        """The store, opened on first use. Raises `ConfigError` or `TransportError`."""
        if "django.db" in sys.modules:  # saves most programs a call
            self.follow_test_run()
        if self._no_transport:
            raise TransportError(self._no_transport)
        if self.opened_store is None:
            with self._opening:  # two threads must not end up with two stores
                if self.opened_store is None:
                    self.opened_store = self.own_store = self._wrapped(self._open())
        return self.opened_store

    def follow_test_run(self) -> None:
        """Switch to the store for tests, if the app's framework has begun a test run."""

    def loop_session(self) -> LoopSession | None:
        """The running event loop's access to the store, if that is open and provides it."""
        self.follow_test_run()
        store = self.opened_store
        if not isinstance(store, HasLoopIO) or self._no_transport or self.eager is not None:
            return None
        if not store.is_unchanged():
            return None
        return self._loop_sessions.current(store, self.config.publish_timeout)

    @cached_property
    def _loop_sessions(self) -> LoopSessions:
        from .loop_sessions import LoopSessions  # sync programs do not need asyncio

        return LoopSessions()

    def wrap_transport(self, wrapper: Callable[[Transport], Transport]) -> None:
        """See `App.wrap_transport`."""
        with self._opening:
            if self.opened_store is not None and not self.is_eager:
                is_own = self.opened_store is self.own_store
                self.opened_store = checked(wrapper(self.opened_store))
                self.own_store = self.opened_store if is_own else self.own_store
            self._wrappers.append(wrapper)

    def _wrapped(self, store: Transport) -> Transport:
        store = with_encryption(checked(store), self.config, self.clock)
        for wrapper in () if self.is_eager else self._wrappers:
            store = checked(wrapper(store))
        return store

    def _open(self) -> Transport:
        if self.eager is not None:
            return self.eager.open()
        if isinstance(self.config.transport, GivenTransport):
            given: Transport = self.config.transport.instance
            self._check_required(given)
            return given
        if not self.config.transport:
            raise ConfigError(
                'no store is set: write Config(transport="sqlite:///jobs.db") or another URL, or '
                "set TASKMQ_TRANSPORT. In a test, use Config(eager=True), "
                'taskmq.testing.isolated(app) or transport="memory://"'
            )
        transport = None if self.foreign is None else self.foreign.open_transport()
        if transport is None:
            transport = self.plugins.open_transport(self.config.transport, clock=self.clock)
        try:
            self._check_required(transport)
        except ConfigError:
            transport.close()
            raise
        return transport

    def _check_required(self, transport: Transport) -> None:
        if self.config.require:  # reading the capabilities may connect
            check_required(self.config.require, self.store_name, transport.capabilities)

    @cached_property
    def outbox(self) -> Outbox | None:
        """Holds jobs submitted with ``connection=`` until a worker relays them, if configured."""
        return make_outbox(self.config, lambda: self.transport)

    @property
    def outboxes(self) -> list[Outbox]:
        """Every outbox whose jobs are relayed to this store. An integration may add its own."""
        return [] if self.is_eager or self.outbox is None else [self.outbox]

    @property
    def job_store(self) -> Transport:
        """`transport` for the program's own calls; see `view_for_handles`."""
        return view_for_handles(self.transport, self.outboxes, self)

    @property
    def capabilities(self) -> Capabilities | None:
        """The store's capabilities; ``None`` in a child process without access to the store."""
        return None if self._no_transport else self.transport.capabilities

    @cached_property
    def store_name(self) -> str:
        """The store's name for messages: its URL scheme (a full URL may contain a password), or the
        class name of a transport that was passed in."""
        if self.eager is not None:
            return "memory:// (eager)"
        scheme = self.config.transport.partition("://")[0]
        return f"{scheme or 'memory'}://"  # only an isolated app has a store and no URL

    @without_retries()
    def _save_progress(self, report: progress.Report) -> None:
        try:
            progress.save(self.transport, report)
        except TransportError as error:
            logger.warning("the progress of job %s was not stored: %s", report.job_id, error)

    @without_retries()
    def _report_to_gate(self, report: GateReport) -> None:
        self._gate_reporter.save(self.transport, report)

    def deny_transport(self, reason: str) -> None:
        """Make every use of the store raise `TransportError` with ``reason``. For child processes
        that cannot reach their parent's store."""
        self._no_transport = reason

    @property
    def is_eager(self) -> bool:
        """Whether jobs run in the thread that submits them or waits for them."""
        return self.eager is not None

    def run_eagerly(self, job_id: str) -> bool:
        """In eager mode, run jobs until ``job_id`` has finished or none is left. Return whether the
        app is eager."""
        if self.eager is None:
            return False
        self.eager.finish(self.transport, job_id)
        return True

    def close(self) -> None:
        """See `App.close`."""
        self.close_count += 1
        if self.spool is not None:
            self.spool.close()
        if (outbox := vars(self).pop("outbox", None)) is not None:
            outbox.close()
        if "_loop_sessions" in vars(self):
            self._loop_sessions.close()
        transport, self.opened_store = self.opened_store, None
        if transport is not None and not isinstance(self.config.transport, GivenTransport):
            transport.close()
