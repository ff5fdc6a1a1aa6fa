"""The worker's end of one child process: its `Channel`, and the deliveries sent through it."""

from __future__ import annotations

import contextlib
import os
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Sequence

from taskmq.errors import Interrupted, JobCancelled, MalformedEnvelope, UnsupportedVersion
from taskmq.jobs.deliveries import BatchDelivery, size_of
from taskmq.jobs.envelope import TIME_LIMIT_MARKER, limits_of, load
from taskmq.transport import Delivery

from .child import TOKEN
from .control import CONTROL, Command
from .forkserver import Fds
from .subprocesses import Process
from .wire import (
    RETIRED,
    Acked,
    Frames,
    Hello,
    KeptOutcome,
    Report,
    Retried,
    Work,
    decode_reports,
    encode,
)

with contextlib.suppress(ImportError):  # Windows can import this module, but has no process pool
    from fcntl import ioctl
    from termios import FIONREAD

__all__ = ["Channel", "ChildState", "RemoteJob"]

CHUNK = 256 * 1024
TOKEN_READ_SIZE = 1024 * TOKEN.size


class Channel:
    """The non-blocking socket and pipes to one child.

    * A socket for deliveries and reports. Outgoing bytes are buffered here while it is full.
    * A pipe with one token for each unstarted delivery. Parent and child both read it, and the
      kernel gives each token to only one of them. So the parent can take a delivery back even if
      the child is stopped or blocked in native code.
    * A control pipe for commands about the running task.

    ``hello`` is the first message for a child that starts as a new interpreter. Raises `OSError` if
    no file descriptors are left.
    """

    def __init__(self, hello: Hello | None = None) -> None:
        with contextlib.ExitStack() as undo:  # any of these calls may hit the descriptor limit
            self.socket, self._child_socket = socket.socketpair()
            undo.enter_context(self.socket)
            undo.enter_context(self._child_socket)
            self._tokens, self._tokens_write = os.pipe()
            undo.callback(os.close, self._tokens)
            undo.callback(os.close, self._tokens_write)
            self._child_control, self._control = os.pipe()
            undo.pop_all()
        self.socket.setblocking(False)
        for descriptor in (self._tokens, self._tokens_write, self._control):
            os.set_blocking(descriptor, False)
        self._outgoing: deque[tuple[set[int], memoryview]] = deque()
        self._is_partly_sent = False  # the first frame has been partly sent
        self._frames = Frames()
        self._retired = False
        self._control_lock = threading.Lock()
        """Without it, a late command could go to another child's pipe with the same descriptor."""
        if hello is not None:
            self._outgoing.append((set(), memoryview(encode(hello))))

    def child_fds(self, renewals: int) -> Fds:
        """The child's ends."""
        return Fds(self._child_socket.fileno(), self._tokens, self._child_control, renewals)

    def close_child_fds(self) -> None:
        """Close the parent's copies of the child's ends, once the fork server has received them.

        On macOS, a socket that is closed while it is in transit can arrive disconnected
        (bpo-14669).
        """
        self._child_socket.close()
        os.close(self._child_control)
        self._child_control = -1

    # -- deliveries --------------------------------------------------------------------------

    def send(self, works: Sequence[Work]) -> None:
        """Send deliveries to the child. `flush` sends what does not fit now."""
        numbers = [work.seq for work in works]
        self._outgoing.append((set(numbers), memoryview(encode(works))))
        with contextlib.suppress(ConnectionError):  # the child is exiting
            self.flush()  # before the tokens, or the child would wake and wait again
        os.write(self._tokens_write, b"".join(map(TOKEN.pack, numbers)))

    def unstarted(self) -> int:
        """A snapshot of the number of deliveries that can be taken back."""
        if self._tokens < 0:
            return 0
        size = bytearray(4)
        ioctl(self._tokens, FIONREAD, size)
        return int.from_bytes(size, sys.byteorder) // TOKEN.size

    def take_back(self) -> list[int]:
        """Take back the unstarted deliveries, and return their sequence numbers in order."""
        numbers: list[int] = []
        with contextlib.suppress(BlockingIOError):
            while self._tokens >= 0 and (data := os.read(self._tokens, TOKEN_READ_SIZE)):
                numbers += [number for (number,) in TOKEN.iter_unpack(data)]
        if numbers and self._outgoing:
            self._drop_unsent(set(numbers))
        return numbers

    def retire(self) -> None:
        """Make the child exit after its remaining deliveries. Do not call `send` afterwards."""
        if not self._retired:
            self._retired = True
            os.close(self._tokens_write)

    def _drop_unsent(self, numbers: set[int]) -> None:
        """Drop the unsent frames whose deliveries were all taken back."""
        first = 1 if self._is_partly_sent else 0
        kept = [item for item in list(self._outgoing)[first:] if not item[0] or item[0] - numbers]
        self._outgoing = deque([*list(self._outgoing)[:first], *kept])

    # -- bytes -------------------------------------------------------------------------------

    def flush(self) -> bool:
        """Send as much as fits; return whether all was sent. Raises ``ConnectionError``."""
        while self._outgoing:
            numbers, data = self._outgoing[0]
            try:
                sent = self.socket.send(data)
            except BlockingIOError:
                return False
            if sent < len(data):
                self._outgoing[0] = (numbers, data[sent:])
                self._is_partly_sent = True
            else:
                self._outgoing.popleft()
                self._is_partly_sent = False
        return True

    def receive(self) -> list[Report]:
        """Return the child's new reports. Raises ``EOFError`` once its end is closed."""
        reports: list[Report] = []
        while True:
            try:
                data = self.socket.recv(CHUNK)
            except BlockingIOError:
                return reports
            except ConnectionError:
                data = b""
            if not data:
                if reports:
                    return reports  # the next call raises EOFError
                raise EOFError
            for frame in self._frames.feed(data):
                reports += decode_reports(frame)
            if len(data) < CHUNK:
                return reports

    def send_command(self, command: Command, number: int, value: int = 0) -> None:
        """Interrupt the child with a command about its running delivery. Thread-safe."""
        with self._control_lock, contextlib.suppress(OSError):  # the child may have exited
            os.write(self._control, CONTROL.pack(command, number, value))

    def close(self) -> None:
        self.retire()
        self.socket.close()
        self._child_socket.close()
        with self._control_lock:
            for descriptor in (self._tokens, self._control, self._child_control):
                if descriptor >= 0:
                    os.close(descriptor)
            self._tokens = self._control = self._child_control = -1


class RemoteJob:
    """The worker's view of a job running in a child. Setting ``cancelled`` notifies the task."""

    __slots__ = ("_cancelled", "_on_cancel", "delivery", "is_reclaimed", "pid", "started_at")

    def __init__(
        self,
        delivery: Delivery,
        started_at: float,
        on_cancel: Callable[[RemoteJob], None],
        pid: int = 0,
    ) -> None:
        self.delivery = delivery
        self.started_at = started_at
        self.pid = pid
        self.is_reclaimed = False
        self._cancelled = False
        self._on_cancel = on_cancel

    @property
    def cancelled(self) -> bool:
        return self._cancelled

    @cancelled.setter
    def cancelled(self, value: bool) -> None:
        self._cancelled = value
        if value:
            self._on_cancel(self)

    @property
    def task(self) -> str:
        try:
            return load(self.delivery.envelope).task
        except (MalformedEnvelope, UnsupportedVersion):
            return ""


class ChildState:
    """One child. ``number`` is never reused. ``outstanding`` holds its unfinished deliveries by
    sequence number, in the order in which it runs them.
    """

    def __init__(self, number: int, channel: Channel, index: int) -> None:
        self.index = index
        self.number = number
        self.channel = channel
        self.pid = 0
        self.ready_by: float | None = None
        """When to kill a replacement child that is still starting (monotonic clock)."""
        self.ready = False
        self.retiring = False
        """Gets no more work: it is being replaced, is surplus, or is exiting."""
        self.disconnected = False
        """Its end of the socket is closed."""
        self.is_socket_full = False
        """The supervisor waits for the socket to become writable."""
        self.exit_reason = ""
        """The reason that the child gave for exiting."""
        self.retire_reason = ""
        """Why the worker has asked it to exit, if it is to be replaced."""
        self.outstanding: dict[int, Delivery] = {}
        self.outstanding_bytes = 0  # total envelope size of `outstanding`
        self.dispatched = 0
        self.finished = 0
        self.running: list[RemoteJob] = []
        """The running job, or the jobs of the running batch."""
        self.running_seq = 0
        self.current = 0
        """The sequence number of the running delivery; 0 if none is known to be running."""
        self.job_started_at = 0.0  # monotonic
        self.hard_limits: dict[int, float] = {}  # by sequence number
        self.soft_limits: dict[int, float] = {}
        self.overdue = 0
        """The sequence number of the last delivery whose hard limit is its timeout plus a grace."""
        self.has_messages = False
        """Whether the running job has sent messages to the worker's hooks."""
        self.kept: KeptOutcome | None = None
        """The outcome that the running job has reported before its end."""
        self.subprocesses: set[Process] = set()
        """The subprocesses to kill once the child has exited."""
        self.last_signal: int | None = None
        self.grace_until: float | None = None
        """When to kill a task that was sent a signal, if at all."""
        self.killed_for: int | None = None
        """The sequence number of the delivery that it is being killed for; 0 at shutdown."""
        self.cause: Interrupted | JobCancelled | None = None

    @property
    def takes_work(self) -> bool:
        return self.ready and not self.retiring

    @property
    def replacement_reason(self) -> str:
        """Why a child that has not crashed has exited; empty if it was surplus."""
        if self.cause is not None:
            return str(self.cause)
        return self.retire_reason or ("" if self.exit_reason == RETIRED else self.exit_reason)

    @property
    def has_deadlines(self) -> bool:
        """Whether `ready_by`, `kill_at` or `interrupt_at` can be a time."""
        return bool(self.hard_limits or self.soft_limits or self.grace_until or self.ready_by)

    def assign(self, works: list[Work]) -> None:
        """Send deliveries to the child and record them as outstanding."""
        for position, work in enumerate(works):
            if type(work.delivery) is BatchDelivery:
                jobs = tuple(work.delivery.jobs)
                works[position] = Work(work.seq, jobs[0], work.lease_ends_at, jobs)
            self.outstanding[work.seq] = work.delivery
            self.outstanding_bytes += size_of(work.delivery)
            if TIME_LIMIT_MARKER in work.delivery.envelope:
                soft, hard = limits_of(work.delivery.envelope)[1]
                if soft is not None:
                    self.soft_limits[work.seq] = soft
                if hard is not None:
                    self.hard_limits[work.seq] = hard
        self.dispatched += len(works)
        self.channel.send(works)

    def take(self, number: int) -> Delivery:
        """Remove and return an outstanding delivery."""
        delivery = self.outstanding.pop(number)
        self.outstanding_bytes -= size_of(delivery)
        self.hard_limits.pop(number, None)
        self.soft_limits.pop(number, None)
        return delivery

    def take_back(self) -> list[tuple[int, Delivery]]:
        """Remove and return all deliveries that the child has not started."""
        numbers = self.channel.take_back()
        self.dispatched -= len(numbers)
        return [(number, self.take(number)) for number in numbers]

    def keep(self, outcome: KeptOutcome) -> None:
        """Remember the running job's outcome, unless it may be an effect of the worker's signal."""
        if self.killed_for != self.current or type(outcome.verdict) is Acked:
            self.kept = outcome

    def take_kept(self) -> KeptOutcome | None:
        """Remove and return the kept outcome. A job that was revoked is not retried."""
        kept, self.kept = self.kept, None
        if kept and type(kept.verdict) is Retried and isinstance(self.cause, JobCancelled):
            return None
        return kept

    def kill_at(self) -> float | None:
        """When to send SIGKILL (monotonic clock)."""
        if self.killed_for is not None:
            return self.grace_until
        limit = self.hard_limits.get(self.current)
        return None if limit is None else self.job_started_at + limit

    def interrupt_at(self) -> float | None:
        """When the running job reaches its soft limit (monotonic clock)."""
        limit = self.soft_limits.get(self.current)
        return None if limit is None else self.job_started_at + limit
