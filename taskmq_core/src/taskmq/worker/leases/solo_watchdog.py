"""Release jobs that wait behind a long job in the solo pool.

With other pools the loop does this itself. In the solo pool the loop's thread is running the job,
so a watchdog thread does it: during a `Pool.turn` with deliveries waiting, it checks periodically
whether any has started. It sleeps between turns.
"""

from __future__ import annotations

import logging
import queue
import threading

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import TransportError
from taskmq.jobs.deliveries import jobs_of
from taskmq.pools import Pool
from taskmq.transport import MAX_YIELDS, Release, Reserver
from taskmq.worker.inbox import Inbox

from .lease_renewal import LeaseKeeper

__all__ = ["Watchdog"]

logger = logging.getLogger("taskmq.worker")


class Watchdog:
    """Monitors the turns of ``pool``. A job counts as long after ``long_job`` seconds."""

    def __init__(
        self,
        pool: Pool,
        transport: Reserver,
        keeper: LeaseKeeper,
        inbox: Inbox,
        *,
        long_job: float,
    ) -> None:
        self._pool = pool
        self._transport = transport
        self._keeper = keeper
        self._inbox = inbox
        self._long_job = long_job
        self._stop = threading.Event()
        self._requests: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._in_turn = False
        self._awake = False
        self._thread = SupervisedThread(self._run, "taskmq-watchdog")

    def start(self) -> None:
        self._thread.start()

    def stop(self, timeout: float = 5.0) -> None:
        """Stop the thread, waiting up to ``timeout`` seconds for its call to the store."""
        self._stop.set()
        self._requests.put(None)
        if self._thread.ident is not None:
            self._thread.join(timeout)

    def turn(self) -> None:
        """Run one turn of the pool, monitored if a delivery waits behind the first job."""
        if self._pool.unstarted() > 1:
            self._in_turn = True
            if not self._awake:
                self._awake = True
                self._requests.put(None)
        try:
            self._pool.turn()
        finally:
            self._in_turn = False

    def _run(self) -> None:
        while True:
            self._requests.get()
            self._watch()
            self._awake = False
            if self._stop.is_set():
                return
            # This turn began after `_watch` returned, but before `_awake` was cleared.
            if self._in_turn:
                self._requests.put(None)

    def _watch(self) -> None:
        unstarted = -1
        while self._in_turn and not self._stop.is_set():
            before, unstarted = unstarted, self._pool.unstarted()
            if unstarted and unstarted == before:
                self.release_waiting()
            self._stop.wait(self._long_job)

    def release_waiting(self) -> None:
        """Release the waiting deliveries, and tell the loop through its inbox."""
        held = self._pool.withdraw()
        kept = [delivery for delivery in held if delivery.yields >= MAX_YIELDS]
        releases = [Release(delivery) for delivery in held if delivery.yields < MAX_YIELDS]
        if kept:
            self._pool.submit(kept)
        if not releases:
            return
        settlements = list(map(Release, jobs_of(release.delivery for release in releases)))
        self._keeper.stop_renewing(settlements)
        try:
            self._transport.settle(settlements)
        except TransportError as error:
            logger.debug("cannot release waiting jobs yet: %s", error)
            self._inbox.withdraw(releases)
        else:
            self._inbox.report_released(releases)
