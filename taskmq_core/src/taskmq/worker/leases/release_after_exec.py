"""Release interrupted jobs once their threads are gone, as the last act of a worker's process.

Releasing a job frees its concurrency key, so the job's thread must have ended first. Only the end
of the program ends a thread. So the process replaces itself with a small program, which releases
the jobs and exits. If any step fails, the jobs return when their leases expire.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import tempfile
from collections.abc import Sequence

import msgspec

from taskmq.base.threads.bounded_waits import call_or_abandon
from taskmq.execution.interruption import interrupted_settlement
from taskmq.jobs.deliveries import as_stored
from taskmq.plugins import reopen
from taskmq.transport import Delivery, reopen_specs

__all__ = ["main", "release_after_exec"]

logger = logging.getLogger("taskmq.worker")

TIMEOUT = 3.0
PROGRAM = (
    f"import sys; sys.path[:] = sys.argv[2:]; from {__name__} import main; main(int(sys.argv[1]))"
)
FAILED = "cannot release %d jobs with a concurrency key; they return when their leases expire: %s"


def release_after_exec(transport: object, deliveries: Sequence[Delivery], exit_code: int) -> None:
    """End this program and its threads, release the jobs, and exit with ``exit_code``.

    Returns only if that is impossible here.
    """
    stores = reopen_specs(transport)
    if not stores or os.name != "posix" or getattr(sys, "frozen", False):
        logger.warning(FAILED, len(deliveries), "no other program can open the store")
        return
    logger.info("ending the threads of %d jobs with a concurrency key first", len(deliveries))
    try:
        with tempfile.TemporaryFile() as file:  # passwords stay off the command line
            file.write(msgspec.json.encode([stores[0], list(map(as_stored, deliveries))]))
            file.seek(0)
            os.dup2(file.fileno(), 0)
            command = [sys.executable, "-c", PROGRAM, str(exit_code), *map(str, sys.path)]
            os.execv(sys.executable, command)  # noqa: S606  # our own program
    except (OSError, TypeError) as error:  # TypeError: an option cannot be encoded as JSON
        logger.warning(FAILED, len(deliveries), error)


def main(exit_code: int) -> None:
    """The program. Standard input has the store's address and the deliveries. It exits with 1
    if it cannot release them."""
    store, entries = json.load(sys.stdin)
    deliveries = msgspec.convert(entries, list[Delivery])
    settlements = list(map(interrupted_settlement, deliveries))
    try:
        if call_or_abandon(lambda: reopen(*store).settle(settlements), TIMEOUT, "releasing jobs"):
            os._exit(exit_code)
    except Exception as error:
        logger.warning(FAILED, len(deliveries), error)
    os._exit(1)
