"""The processes pool, and its thread that supervises the children.

Only that thread reads from the children and the fork server, and it blocks only in one `select`.
Calls from the pool's owner (submit, withdraw, count) are synchronized by a lock that the thread
holds briefly while it works.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import selectors
import signal
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import copy_context
from functools import partial

from taskmq.base.anonymous_file import anonymous_file
from taskmq.base.threads.bounded_waits import capped
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import ConfigError
from taskmq.execution.batches import executor_class
from taskmq.execution.interruption import UNWIND_GRACE
from taskmq.pools.base import Done, Execute, Setting
from taskmq.transport import Delivery

from .child_settings import ChildSettings
from .child_state import ChildState, RemoteJob
from .control import Command
from .dispatcher import LONG_JOB, Dispatcher
from .forkserver_client import (
    ChildExited,
    ChildStarted,
    ForkServerClient,
    ForkServerLost,
    Method,
    Signalled,
    describe_exit,
    warn_of_threads,
)
from .hook_thread import HookThread
from .renewals import write_renewal
from .replies import CANNOT_START, ReplyReader
from .respawn import Respawner
from .signal_relay import SignalRelay
from .termination import ABORTED, Terminator

__all__ = ["ProcessPool"]

logger = logging.getLogger("taskmq.pools")

START_TIMEOUT = 120.0
SYNC_TIMEOUT = 5.0
KILL_TIMEOUT = 5.0
"""Seconds to wait for killed processes to exit; they need milliseconds."""


class ProcessPool:
    """``slots`` child processes, each of which runs one job at a time in its main thread.

    A job that crashes, hangs or leaks affects only a replaceable process. The children are started
    by a separate small process; see `forkserver`. The worker keeps the store and the leases.

    With ``on_start_failure``, the pool serves the default worker. It starts children only for
    waiting jobs, and a job that catches its ``timeout`` still fails. A child that cannot start does
    not stop the worker: the callback gets the error, and takes over the waiting deliveries.
    """

    runs_coroutines = False
    inline = False
    has_children = True

    def __init__(
        self,
        slots: int,
        setting: Setting,
        on_start_failure: Callable[[ConfigError, list[Delivery]], None] | None = None,
    ) -> None:
        self.slots = self._initial_slots = slots
        self._on_start_failure = on_start_failure
        self._is_on_demand = on_start_failure is not None
        self.remote: dict[str, RemoteJob] = {}
        """The jobs running in the children, by id."""
        self.is_suspended = False
        """Whether to run no children until a delivery is pending."""
        self._setting, self._runtime = setting, setting.runtime
        self._failure: Exception | None = None
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._signals = SignalRelay(setting.is_stopping)
        self._children: dict[int, ChildState] = {}
        self._dispatcher = Dispatcher(
            self._children, setting.config.max_jobs_per_child, self._lease_left
        )
        self._renewals = -1
        self._is_prepared = self._stopping = False
        self._syncs: deque[threading.Event] = deque()
        self._new_fork_server: Callable[[], ForkServerClient] | None = None  # if one is needed
        self._hooks: HookThread | None = None
        self._thread = SupervisedThread(self._run, "taskmq-supervisor", can_drain=False)

    # -- the pool's owner --------------------------------------------------------------------

    def prepare(self) -> None:
        """Start the fork server, before the worker starts its threads. Raises `ConfigError`."""
        setting, runtime, children = self._setting, self._runtime, self._children
        default = runtime.front_end.default_start_method
        self._method: Method = setting.config.start_method or (default() if default else "spawn")
        if self._method == "fork":
            warn_of_threads()
        # `before_fork` would close the connections of the jobs that run in the worker itself.
        is_beside_jobs = self._is_on_demand and self._method == "spawn"
        self._child_settings = ChildSettings(
            runtime=runtime,
            config=setting.config,
            worker=setting.worker,
            hooks=() if is_beside_jobs else setting.hooks,
            events=runtime.emitter.active,
            shared=runtime.transport.capabilities.shared,
            has_final_timeouts=self._is_on_demand,
        )
        # First, so that it does not inherit the descriptors below.
        server = ForkServerClient(self._child_settings, self._method)
        self._selector = selectors.DefaultSelector()
        self._renewals = anonymous_file("taskmq-renewals")
        self._respawner = Respawner(
            server,
            children,
            self._dispatcher,
            self._selector,
            overlap=runtime.front_end.overlaps_children,
            renewals=self._renewals,
        )
        self._terminator = Terminator(
            children,
            self._dispatcher,
            self._respawner.kill,
            runtime.front_end.hard_limit_grace,
            runtime.front_end.kills_after_sigterm,
            has_final_timeouts=self._is_on_demand,
        )
        self._replies = ReplyReader(
            self._dispatcher,
            self._respawner.crash_backoff,
            self._selector,
            self._changed,
            running=self.remote,
            setting=setting,
            wake=self._wake,
        )
        # Not a pipe: a closed socket raises an error, but a closed descriptor may be reused.
        self._wakeup_reader, self._wakeup_writer = socket.socketpair()
        for end in (self._wakeup_reader, self._wakeup_writer):
            end.setblocking(False)
        self._is_prepared = True

    def start(self, execute: Execute, done: Done) -> None:
        """Start the children, and return when they are ready. Raises `ConfigError`. ``execute`` is
        unused: each child has its own executor.
        """
        if not self._is_prepared:
            self.prepare()
        self._done = done
        executor = executor_class(self._runtime)(self._runtime, worker=self._setting.worker)
        self._hooks = HookThread(executor, self._setting.hooks, done)
        self._replies.hooks = self._terminator.hooks = self._hooks
        self._selector.register(self._wakeup_reader, selectors.EVENT_READ)
        server = self._respawner.fork_server
        self._selector.register(server.socket, selectors.EVENT_READ, server)
        self._wake()
        self._thread.start()
        if self._is_on_demand:
            return
        with self._changed:
            self._changed.wait_for(self._has_started, START_TIMEOUT)
        self.turn()
        if self._replies.broken is not None:
            raise self._replies.broken
        if not self._replies.was_ready:
            raise ConfigError(f"no child of the pool was ready to work within {START_TIMEOUT:g} s")

    def _has_started(self) -> bool:
        if self._failure or self._replies.broken:
            return True
        starting = [c for c in self._children.values() if c.number <= self.slots and not c.ready]
        return self._replies.was_ready and not (
            starting and self._runtime.front_end.waits_for_all_children
        )

    def turn(self) -> None:
        """Raise the error that stopped the pool, if any."""
        if self._failure is not None:
            raise self._failure

    @property
    def fork_server_pid(self) -> int:
        """The process id of the fork server, which is the parent of the children."""
        return self._respawner.fork_server.pid

    @property
    def children(self) -> tuple[int, ...]:
        """The process ids of the started children. Thread-safe."""
        return tuple(child.pid for child in list(self._children.values()) if child.pid)

    @contextlib.contextmanager
    def _changing(self) -> Iterator[None]:
        """Hold the lock, and then let the supervisor thread act on the change."""
        if not self._is_prepared:
            raise RuntimeError("the pool is not prepared")
        with self._lock:
            yield
        self._wake()

    def _wake(self) -> None:
        """Wake the supervisor thread."""
        with contextlib.suppress(OSError):  # a wake-up is already pending, or the socket is closed
            self._wakeup_writer.send(b".")

    def sync(self) -> None:
        """Wait until the reports that the children have sent so far are read."""
        if self._thread.is_alive():
            self._syncs.append(is_read := threading.Event())
            self._wake()
            is_read.wait(SYNC_TIMEOUT)

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        """Send deliveries to the children from the caller's thread, which saves a thread switch."""
        with self._lock:
            self._dispatcher.pending.extend(deliveries)
            if self._stopping or self._signals.due_at is not None:
                return
            children = self._dispatcher.dispatch(self.slots)
            # A child that was idle wakes the supervisor when it starts its job.
            must_wake = [not _send(child) or len(child.outstanding) > 1 for child in children]
            needs_child = self._is_on_demand and self._dispatcher.pending
        if any(must_wake) or needs_child or self.is_suspended:
            self._wake()

    def unstarted(self) -> int:
        with self._lock:
            ahead = sum([c.channel.unstarted() for c in self._children.values() if c.outstanding])
            return len(self._dispatcher.pending) + ahead

    def withdraw(self) -> list[Delivery]:
        with self._lock:
            return self._dispatcher.withdraw()

    def announce_shutdown(self) -> None:
        """Let the children's tasks see `taskmq.TaskContext.is_stopping`."""
        with self._lock:
            for child in self._children.values():
                child.channel.send_command(Command.STOPPING, 0)

    def share_leases(self) -> None:
        """See `taskmq.pools.base.SharesLeases`."""
        with self._lock:
            if self._renewals >= 0:
                write_renewal(self._renewals, *self._dispatcher.renewal())

    def _lease_left(self, delivery: Delivery) -> float:
        executor = self._setting.executor
        return math.inf if executor is None else executor.lease_left(delivery)

    def resize(self, slots: int) -> None:
        """Set the number of children. Surplus children exit after their running job."""
        with self._changing():
            self.slots, self.is_suspended = slots, False

    def suspend(self) -> None:
        """See `taskmq.pools.base.Suspendable`."""
        with self._changing():
            self.is_suspended = True

    def terminate(self, job_id: str) -> None:
        """Kill the child that runs this job, whose outcome is then `taskmq.transport.Revoke`."""
        if (job := self.remote.get(job_id)) is not None:
            signum = self._runtime.front_end.termination_signal(job.delivery)
            with self._changing():
                self._terminator.terminate(job_id, signum or signal.SIGKILL)

    def restart(self) -> None:
        """Replace every child once it has finished its running job."""
        with self._changing():
            for child in self._children.values():
                child.retire_reason = "the pool is restarted"
                self._dispatcher.retire(child)
            if self._runtime.front_end.restarts_fork_server:
                self._new_fork_server = partial(
                    copy_context().run, ForkServerClient, self._child_settings, self._method
                )

    def interrupt(self) -> None:
        """The first half of `abort`, which does not wait."""
        with self._changing():
            self._stopping = True
            for child in self._children.values():
                if child.outstanding:
                    self._terminator.interrupt(child, ABORTED)

    def abort(self) -> list[Delivery]:
        """End every busy child; return the running deliveries that had no outcome yet."""
        self.interrupt()
        with self._changed:
            self._changed.wait_for(
                lambda: not any(c.outstanding for c in self._children.values()),
                UNWIND_GRACE + KILL_TIMEOUT,
            )
            aborted, self._replies.aborted = self._replies.aborted, []
            kept, self._replies.kept_at_abort = self._replies.kept_at_abort, []
        for outcome in kept:  # in this thread, because the worker collects only once more
            self._done(outcome)
        return aborted

    def stop(self, timeout: float) -> bool:
        """Stop every child. Children still running a job after ``timeout`` are killed."""
        if not self._is_prepared:
            return True
        with self._changing():
            self._stopping = True
        if self._thread.ident is None:
            self._close()
        else:
            self._thread.join(timeout)
        if self._thread.is_alive():
            self.abort()  # their jobs are redelivered when the leases expire
            self._thread.join(KILL_TIMEOUT)
        return self._hooks is None or self._hooks.stop(KILL_TIMEOUT)

    # -- the thread --------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            while not self._is_finished():
                if pause := self._round():
                    time.sleep(pause)
        except Exception as error:
            logger.critical("the processes pool failed: %s", error)
            self._fail(error)
        finally:
            self._close()

    def _is_finished(self) -> bool:
        return self._stopping and not self._children and not self._terminator.deadlines()

    def _round(self) -> float:
        """Handle what has happened; return the seconds for which reports may accumulate."""
        syncs = len(self._syncs)  # a later one needs another look at the sockets
        ready = self._selector.select(0.0 if syncs else self._timeout())
        with self._lock:
            for key, mask in ready:
                if key.fileobj is self._wakeup_reader:
                    with contextlib.suppress(BlockingIOError):
                        self._wakeup_reader.recv(4096)
                elif isinstance(key.data, ForkServerClient):
                    self._read_fork_server(key.data)
                else:
                    self._serve(key.data, mask)
            self._terminator.enforce_deadlines()
            if self._runtime.front_end.kills_jobs_without_lease:
                self._terminator.kill_jobs_without_lease()
            if self._signals.due_at is not None and time.monotonic() >= self._signals.due_at:
                self._signals.forward()
            report_broken = None if self._stopping else self._take_broken()
            if self._stopping:
                for child in self._children.values():
                    self._dispatcher.retire(child)
                    if self._is_on_demand and not child.ready and child.killed_for is None:
                        self._terminator.kill(child, ABORTED, None)
            elif self._signals.due_at is not None:
                for child in self._children.values():
                    self._dispatcher.recall(child)
            else:
                self.is_suspended = self.is_suspended and not self._dispatcher.pending
                self._dispatcher.dispatch(self.slots)
                self._dispatcher.rebalance(self.slots)
                self._adjust()
            self._flush()
            pause = self._dispatcher.read_delay()
        for _ in range(syncs):
            self._syncs.popleft().set()
        self._publish()
        if report_broken is not None:
            report_broken()
        return pause

    def _adjust(self) -> None:
        wanted = self._wanted_children()
        try:
            # In this thread, because a fork server dies with the thread that has started it.
            if wanted and (create := self._new_fork_server) is not None:
                self._new_fork_server = None
                self._respawner.use(create())
            self._respawner.adjust(wanted)
        except ConfigError as error:  # from `before_fork`
            self._replies.broken = error
            self._wake()

    def _wanted_children(self) -> int:
        if not self._is_on_demand:
            return 0 if self.is_suspended else self.slots
        # Importing the app takes a CPU, and the first children may be enough for short jobs.
        ready = sum(child.takes_work for child in self._children.values())
        starting = min(len(self._dispatcher.pending), os.cpu_count() or 1)
        return min(self.slots, max(self._respawner.active_count(), ready + starting))

    def _take_broken(self) -> Callable[[], None] | None:
        """Handle a child that cannot start. Returns a call to make without the lock."""
        if (error := self._replies.broken) is None:
            return None
        if self._on_start_failure is None:  # stop the worker; the other children finish their jobs
            self._stopping = True
            self._changed.notify_all()
            return partial(self._setting.fail, error)
        self._replies.broken = None
        return partial(self._on_start_failure, error, self._dispatcher.withdraw())

    def _publish(self) -> None:
        """Pass on events and outcomes. The lock is not held, because receivers may call back."""
        self._emit_events()
        if self._replies.outcomes:
            outcomes, self._replies.outcomes = self._replies.outcomes, []
            for outcome in outcomes:
                self._done(outcome)

    def _emit_events(self) -> None:
        """Pass the children's events to the sinks."""
        if self._replies.events:
            events, self._replies.events = self._replies.events, []
            self._runtime.emitter.emit(*events)

    def _timeout(self) -> float | None:
        now = time.monotonic()
        until = self._terminator.deadlines()
        if self._signals.due_at is not None:
            until.append(self._signals.due_at)
        if not self._stopping:
            if (
                self._respawner.next_spawn_at() > now
                and self._respawner.active_count() < self.slots
            ):
                until.append(self._respawner.next_spawn_at())
            if any(len(child.outstanding) > 1 for child in self._children.values()):
                until.append(now + LONG_JOB)
        return capped(min(until) - now) if until else None

    # -- reading -----------------------------------------------------------------------------

    def _read_fork_server(self, server: ForkServerClient) -> None:
        if server not in self._respawner.fork_servers:
            return  # closed earlier in this round
        try:
            messages = server.receive()
        except ForkServerLost as error:
            self._restart_fork_server(server, error)
            return
        for message in messages:
            if isinstance(message, ChildStarted):
                child = self._children[message.number]
                child.pid = message.pid
                child.channel.close_child_fds()
                if self._is_on_demand:
                    self._terminator.limit_start(child, START_TIMEOUT)
                elif child.number > self._initial_slots:
                    self._terminator.limit_start(child, self._runtime.front_end.child_start_timeout)
            elif isinstance(message, Signalled):
                self._signals.receive(message.signum)
            else:
                self._reap(self._children.pop(message.number), message)
        self._respawner.close_unused()

    def _serve(self, child: ChildState, mask: int) -> None:
        if child.disconnected or child.number not in self._children:
            return
        if mask & selectors.EVENT_READ:
            self._replies.read(child)

    # -- writing -----------------------------------------------------------------------------

    def _flush(self) -> None:
        """Send buffered data, and wait for writability on the sockets that are full."""
        for child in self._children.values():
            if not child.disconnected and (is_full := not _send(child)) != child.is_socket_full:
                child.is_socket_full = is_full
                wanted = selectors.EVENT_READ | (selectors.EVENT_WRITE if is_full else 0)
                self._selector.modify(child.channel.socket, wanted, child)

    # -- child exits -------------------------------------------------------------------------

    def _reap(self, child: ChildState, exited: ChildExited) -> None:
        """Handle a child's exit: read its last reports, requeue unstarted jobs, settle the rest."""
        while not child.disconnected:
            before = (child.finished, child.current)
            self._replies.read(child)
            if before == (child.finished, child.current) and not child.disconnected:
                self._selector.unregister(child.channel.socket)
                break  # a subprocess of its task still holds the other end
        self._dispatcher.recall(child)
        self._terminator.end_subprocesses(child)
        if self._is_on_demand and not child.ready and child.exit_reason != CANNOT_START:
            ending = f"a child process {describe_exit(exited.status)} while it loaded the app"
            self._replies.broken = self._replies.broken or ConfigError(ending)
        elif not child.exit_reason and child.killed_for is None:
            self._respawner.record_crash(child, exited, was_ready=self._replies.was_ready)
        elif not self._stopping and (reason := child.replacement_reason):
            pool_logger = logging.getLogger(self._runtime.front_end.pool_logger)
            pool_logger.info("replacing child %d: %s", child.pid, reason)
        self._emit_events()  # a job's start event must precede its outcome
        for number in list(child.outstanding):
            self._replies.settle_lost(child, number, exited)
        child.current = 0
        self._replies.update_running(child)
        child.channel.close()
        self._changed.notify_all()

    # -- shutdown -----------------------------------------------------------------------------

    def _restart_fork_server(self, server: ForkServerClient, error: ForkServerLost) -> None:
        """Kill its children, whose exits can no longer be observed, and start a new fork server."""
        self._respawner.close(server)
        survives = self._runtime.front_end.survives_fork_server or self._setting.is_stopping()
        if server.was_killed and not survives:
            logger.critical("the parent of the pool's children got SIGKILL; killing the worker too")
            os.kill(os.getpid(), signal.SIGKILL)
        logger.error("%s, and its children with it; starting a new one", error)
        self._reap_lost(server.children)
        if server is self._respawner.fork_server and not self._stopping:
            method: Method = "spawn" if self._method == "spawn" else "forkserver"
            self._new_fork_server = partial(ForkServerClient, self._child_settings, method)

    def _reap_lost(self, numbers: Iterable[int]) -> None:
        for number in list(numbers):
            child = self._children.pop(number)
            child.exit_reason = child.exit_reason or "the fork server is gone"
            if child.pid:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(child.pid, signal.SIGKILL)
            self._reap(child, ChildExited(child.number, signal.SIGKILL))

    def _fail(self, error: Exception) -> None:
        with self._changed:
            self._stopping = True
            self._failure = error
            with contextlib.suppress(Exception):
                self._reap_lost(self._children)
            self._changed.notify_all()
        self._publish()
        self._setting.fail(error)

    def _close(self) -> None:
        for server in self._respawner.fork_servers:
            server.close()
        self._selector.close()
        with self._lock:
            renewals, self._renewals = self._renewals, -1
        if renewals >= 0:
            os.close(renewals)
        self._wakeup_reader.close()
        self._wakeup_writer.close()


def _send(child: ChildState) -> bool:
    """Send a child its buffered data. Returns false if the socket has no room for all of it."""
    try:
        return child.channel.flush()
    except ConnectionError:
        return True  # the child is exiting; its last reports are read before it is reaped
