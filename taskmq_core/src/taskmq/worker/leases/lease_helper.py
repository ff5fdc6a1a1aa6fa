"""A helper process that renews a worker's leases while a task holds the GIL.

The worker writes a heartbeat and its deliveries to shared memory. The helper
(`lease_helper_main`) does nothing until that heartbeat stops although the worker's process runs.
It reports its renewals in the same memory.
"""

from __future__ import annotations

import contextlib
import logging
import math
import mmap
import os
import signal
import sys
from collections.abc import Iterable
from pathlib import Path

import msgspec

from taskmq.base.anonymous_file import anonymous_file
from taskmq.base.clock import boot_time
from taskmq.base.threads.bounded_waits import has_exited, reap
from taskmq.base.threads.supervision import supervised
from taskmq.errors import ConfigError
from taskmq.pools.child_programs import module_command, module_environment
from taskmq.transport import Delivery, reopen_specs

from .lease_helper_main import BEAT, HEADER, LATEST, PART, SIZE

__all__ = ["LeaseHelper"]

logger = logging.getLogger("taskmq.worker")

PROGRAM = Path(__file__).with_name("lease_helper_main.py")
KILL_TIMEOUT = 1.0

_encode = msgspec.json.Encoder().encode
_decode_report = msgspec.json.Decoder(tuple[float, set[tuple[str, int]]]).decode


class LeaseHelper:
    """The worker's handle on the helper. Until `start` has succeeded, its methods do nothing."""

    def __init__(self, transport: object, lease: float) -> None:
        self._transport = transport
        self._lease = lease
        self._memory: mmap.mmap | None = None
        self._pid: int | None = None
        self._pipe: int | None = None
        self._shared: int | None = None
        self._setup = b""

    def start(self) -> None:
        """Start the helper, if another process can open this store."""
        specs = reopen_specs(self._transport)
        if not specs or not hasattr(os, "posix_spawn"):
            return
        try:
            self._setup = _encode({"stores": specs, "path": [str(each) for each in sys.path]})
            self._shared = anonymous_file("taskmq-leases")
            os.ftruncate(self._shared, SIZE)
            self._memory = mmap.mmap(self._shared, SIZE)
            self._spawn(self._shared)
        except (ConfigError, OSError, TypeError) as error:  # TypeError: an option is not JSON
            self.stop()
            logger.warning(
                "no helper process for leases: a task that holds the GIL for %g s runs twice (%s)",
                self._lease,
                error,
            )

    def _spawn(self, shared: int) -> None:
        reader, self._pipe = os.pipe()
        try:
            self._pid = os.posix_spawn(
                sys.executable,
                [*_command(), str(os.getpid()), str(self._lease)],
                module_environment(),
                file_actions=[(os.POSIX_SPAWN_DUP2, reader, 0), (os.POSIX_SPAWN_DUP2, shared, 1)],
                # These may be sent to the whole group, and a draining worker needs its leases.
                setsigmask=(signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM),
            )
        finally:
            os.close(reader)
        os.write(self._pipe, self._setup + b"\n")  # passwords stay off the command line

    def beat(self) -> None:
        """Advance the heartbeat, which shows that the worker's threads are not blocked. Replace a
        helper that has died."""
        if (memory := self._memory) is None or (shared := self._shared) is None:
            return
        memory[BEAT] = (memory[BEAT] + 1) % 256
        if (pid := self._pid) is not None and has_exited(pid):
            logger.error("the lease helper (process %d) has died; starting a new one", pid)
            self._forget_process()
            with supervised("its lease helper"):
                self._spawn(shared)

    def publish(self, held: Iterable[Delivery]) -> None:
        """Publish the deliveries to renew. Renewing an already settled delivery is harmless."""
        if (memory := self._memory) is not None:
            data = _encode([(each.job_id, each.queue, each.token) for each in held]) + b"\n"
            if len(data) <= PART - HEADER:
                memory[HEADER : HEADER + len(data)] = data

    def time_left(self, delivery: Delivery) -> float:
        """The seconds left of the helper's last renewal; negative unless it renewed this lease."""
        if (memory := self._memory) is None or not (start := memory[LATEST] * PART):
            return -math.inf
        try:
            requested_at, renewed = _decode_report(memory[start : memory.find(b"\n", start)])
        except msgspec.DecodeError:  # the helper has overtaken this thread by two reports
            return -math.inf
        if (delivery.job_id, delivery.token) not in renewed:
            return -math.inf
        return requested_at + self._lease - boot_time()

    def stop(self) -> None:
        """Stop the helper process."""
        pid, shared = self._pid, self._shared
        self._shared = self._memory = None
        self._forget_process()
        if shared is not None:
            os.close(shared)
        if pid is not None and not has_exited(pid):
            with contextlib.suppress(ChildProcessError, ProcessLookupError):  # a task has reaped it
                os.kill(pid, signal.SIGKILL)
                reap(pid, KILL_TIMEOUT)

    def _forget_process(self) -> None:
        pipe, self._pipe, self._pid = self._pipe, None, None
        if pipe is not None:
            os.close(pipe)


def _command() -> list[str]:
    if PROGRAM.is_file() and not getattr(sys, "frozen", False):  # starts quickly, and stays small
        return [sys.executable, "-I", "-S", str(PROGRAM)]
    return module_command(f"{__package__}.{PROGRAM.stem}")
