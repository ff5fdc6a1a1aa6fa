"""The program of the lease helper: ``lease_helper_main.py WORKER_PID LEASE``.

Standard input is a pipe that carries the stores' addresses. Descriptor 1 is the shared memory.

It runs without ``site`` and imports next to nothing, so it starts in milliseconds and stays small.
The engine and the store's driver are loaded when the worker first stalls.
"""

import mmap
import select
import sys
import time

__all__ = ["BEAT", "HEADER", "LATEST", "PART", "SIZE", "main"]

PART = 16 << 20
SIZE = 3 * PART
"""Bytes of shared memory. Only the pages that are written take space. The worker writes the first
part. The helper writes its reports to the other two in turn, so that one is always complete."""
BEAT, LATEST, HEADER = 0, 1, 8
"""Offsets of the heartbeat, of the number of the part with the latest report, and of the
deliveries. These and each report are one line of JSON."""
POLL_EVERY, STALLED_AFTER = 1 / 20, 1 / 8
"""Fractions of the lease: the polling interval, and the heartbeat age that counts as a stall."""


class _Renewer:
    """Extends the published leases, over connections of its own."""

    def __init__(self, setup: bytes) -> None:
        import json

        settings = json.loads(setup)
        if not getattr(sys, "frozen", False):
            import site

            site.main()  # for import hooks, such as those of editable installs
        sys.path[:] = settings["path"]
        from taskmq.plugins import reopen

        self._stores = [reopen(*spec) for spec in settings["stores"]]

    def renew(self, published: bytes, lease: float) -> bytes:
        """Return the report: the time before the request, and the leases that were renewed."""
        import json

        from taskmq.base.clock import boot_time
        from taskmq.transport import Delivery, LeaseStatus

        unknown = dict.fromkeys(("priority", "attempt", "deliveries", "reclaims", "yields"), 0)
        held = [
            Delivery(
                job_id=job_id,
                queue=queue,
                token=token,
                envelope=b"",
                lease_until=0.0,
                parked_at=None,
                inputs=None,
                losses=None,
                **unknown,
            )
            for job_id, queue, token in json.loads(published)
        ]
        requested_at = boot_time()
        renewed = {
            (each.job_id, each.token)
            for store in self._stores
            for each, status in zip(held, store.extend(held, lease), strict=True)
            if status is not LeaseStatus.LOST
        }
        return json.dumps([requested_at, list(renewed)]).encode() + b"\n"


def _is_stopped(pid: int) -> bool:
    """Whether a process is frozen by a signal or a debugger."""
    if sys.platform == "linux":
        with open(f"/proc/{pid}/stat", "rb") as file:  # noqa: PTH123  # pathlib is large
            state = file.read().rpartition(b")")[2]
    else:
        import subprocess

        state = subprocess.check_output(["/bin/ps", "-o", "stat=", "-p", str(pid)])
    return state.strip()[:1] in (b"T", b"t")


def main(worker: int, lease: float) -> None:
    """Monitor the worker until it exits."""
    import posix  # `os` would add a fifth to the memory of this process

    memory = mmap.mmap(1, SIZE)
    posix.dup2(posix.open("/dev/null", posix.O_WRONLY), 1)
    setup = sys.stdin.buffer.readline()
    renewer, has_failed = None, False
    beat, beat_at = memory[BEAT], time.monotonic()
    # A process that a task has forked keeps the pipe open, so the parent's id is checked too.
    pause = min(lease * POLL_EVERY, 3600.0)  # the system call refuses very long timeouts
    while not select.select([0], [], [], pause)[0] and posix.getppid() == worker:
        if memory[BEAT] != beat:
            beat, beat_at, has_failed = memory[BEAT], time.monotonic(), False
        if time.monotonic() - beat_at < lease * STALLED_AFTER or not memory[HEADER]:
            continue
        try:
            if not _is_stopped(worker):
                renewer = renewer or _Renewer(setup)
                report = renewer.renew(memory[HEADER : memory.find(b"\n", HEADER)], lease)
                part = 2 if memory[LATEST] == 1 else 1
                memory[part * PART : part * PART + len(report)] = report
                memory[LATEST] = part
        except Exception as error:
            if not has_failed:
                sys.stderr.write(f"taskmq: cannot renew the leases of a busy worker: {error}\n")
            has_failed = True


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
