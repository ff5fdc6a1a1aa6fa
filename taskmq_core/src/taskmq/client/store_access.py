"""How an app opens, wraps and closes its store."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from _taskmq_first_use import SetupLock, cached_property
from taskmq.admin.queue_control import QueueOperations
from taskmq.config import Config
from taskmq.errors import ConfigError, TransportError
from taskmq.model import progress
from taskmq.model.given_transport import GivenTransport
from taskmq.model.loop_io import HasLoopIO
from taskmq.model.wrapper_checks import checked
from taskmq.plugins import Plugins
from taskmq.support.active_job import without_retries
from taskmq.transport import Capabilities, Transport

from .capability_checks import check_required
from .optional_stores import make_outbox, view_for_handles, with_encryption

if TYPE_CHECKING:
    from taskmq.execution.foreign_jobs import ForeignJobs
    from taskmq.outbox import Outbox
    from taskmq.spool import Spool

    from .loop_sessions import LoopSession, LoopSessions

__all__ = ["EagerMode", "StoreAccess"]

logger = logging.getLogger("taskmq.app")


class EagerMode(Protocol):
    """Runs jobs in the caller's thread; see `taskmq.execution.eager`."""

    def open(self) -> Transport: ...
    def run(self, transport: Transport) -> None: ...
    def finish(self, transport: Transport, job_id: str) -> None: ...


class StoreAccess(QueueOperations):
    """Base class of `taskmq.App`: the life of its store, which is opened on first use."""

    config: Config
    plugins: Plugins
    spool: Spool | None
    foreign: ForeignJobs[object] | None
    _eager: EagerMode | None
    _taskmq_close_count = 0
    """Tells a thread that polls the store to stop: its next call would reopen the store."""
    _test_workers = 0
    """The number of open `taskmq.testing.worker_for` blocks."""

    def _init_store(self, given: Transport | None) -> None:
        self._transport = given
        self._given = given is not None
        self._wrappers: list[Callable[[Transport], Transport]] = []
        self._opening = SetupLock()
        self._no_transport = ""
        self.save_progress: Callable[[progress.Report], None] = self._save_progress
        """Stores a progress report. A child process without a store replaces it."""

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

    def _follow_test_run(self) -> None:
        """Switch to the store for tests, if the app's framework has begun a test run."""

    def _loop_session(self) -> LoopSession | None:
        """The running event loop's access to the store, if that is open and provides it."""
        store = self._transport
        if not isinstance(store, HasLoopIO) or self._no_transport or self._eager is not None:
            return None
        if not store.is_unchanged():
            return None
        return self._loop_sessions.current(store, self.config.publish_timeout)

    @cached_property
    def _loop_sessions(self) -> LoopSessions:
        from .loop_sessions import LoopSessions  # sync programs do not need asyncio

        return LoopSessions()

    def wrap_transport(self, wrapper: Callable[[Transport], Transport]) -> None:
        """Use ``wrapper(store)`` in place of the store, to give workers another source of jobs."""
        with self._opening:
            if self._transport is not None and not self.is_eager:
                self._transport = checked(wrapper(self._transport))
            self._wrappers.append(wrapper)

    def _wrapped(self, store: Transport) -> Transport:
        store = with_encryption(checked(store), self.config, self.clock)
        for wrapper in () if self.is_eager else self._wrappers:
            store = checked(wrapper(store))
        return store

    def _open(self) -> Transport:
        if self._eager is not None:
            return self._eager.open()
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
    def _outboxes(self) -> list[Outbox]:
        """Every outbox whose jobs are relayed to this store. An integration may add its own."""
        return [] if self.is_eager or self.outbox is None else [self.outbox]

    @property
    def job_store(self) -> Transport:
        """`transport` for the program's own calls; see `view_for_handles`."""
        return view_for_handles(self.transport, self._outboxes, self)

    @property
    def capabilities(self) -> Capabilities | None:
        """The store's capabilities; ``None`` in a child process without access to the store."""
        return None if self._no_transport else self.transport.capabilities

    @cached_property
    def store_name(self) -> str:
        """The store's name for messages: its URL scheme (a full URL may contain a password), or the
        class name of a transport that was passed in."""
        if self._eager is not None:
            return "memory:// (eager)"
        scheme = self.config.transport.partition("://")[0]
        return f"{scheme or 'memory'}://"  # only an isolated app has a store and no URL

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
        self._taskmq_close_count += 1
        if self.spool is not None:
            self.spool.close()
        if (outbox := vars(self).pop("outbox", None)) is not None:
            outbox.close()
        if "_loop_sessions" in vars(self):
            self._loop_sessions.close()
        transport, self._transport = self._transport, None
        if transport is not None and not isinstance(self.config.transport, GivenTransport):
            transport.close()
