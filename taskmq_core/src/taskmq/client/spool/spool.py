"""Spool jobs during a store outage, and forward them afterwards."""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import StoreFull, TransportError, TransportUnavailable, UnknownDependency
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued

from .file import Batch, SpoolFile
from .forwarder import Forwarded, Forwarder

if TYPE_CHECKING:
    from taskmq.transports.encryption.backlog import BacklogCipher

__all__ = ["Forwarded", "Spool"]

logger = logging.getLogger("taskmq.spool")

RETRY_INTERVAL = 1.0
"""Seconds between two attempts to forward."""
JOIN_TIMEOUT = 5.0
DRAIN_TIMEOUT, DRAIN_INTERVAL = 5.0, 0.02
"""Seconds for which a submit waits for the forwarding lock, and between its attempts."""


class Spool:
    """The spool that `taskmq.App` submits through if ``Config.spool`` is set.

    ``send`` stores jobs, and raises as `taskmq.transport.Producer.enqueue` does. Once a job is
    spooled, all later jobs of this process are spooled too until the spool is empty. That preserves
    their order, and only the first waits for a timeout. If the file cannot take a job, the store is
    tried all the same.
    """

    def __init__(
        self,
        path: str,
        send: Callable[[Sequence[Sealed]], object],
        cipher: BacklogCipher | None = None,
    ) -> None:
        self.file = SpoolFile(path)
        self._cipher = cipher
        self._send = send
        self._sent: set[tuple[str, int]] = set()
        """The jobs stored since the last complete pass. A read-only file still lists them."""
        self._forwarder = Forwarder("spool", self.file, self._send_batches)
        self._begin()

    def _send_batches(self, batches: Sequence[Batch]) -> None:
        jobs = [job for batch in batches for job in batch.jobs]
        if jobs := [job for job in jobs if _fingerprint(job) not in self._sent]:
            self._send(jobs if self._cipher is None else self._cipher.decrypt(jobs))
            self._sent.update(map(_fingerprint, jobs))

    def _begin(self) -> None:
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._spooling = False
        self._checked_file = False
        self._closing = threading.Event()
        self._thread: threading.Thread | None = None

    @property
    def is_idle(self) -> bool:
        """Whether `submit` would try the store at once."""
        return self._checked_file and not self._spooling and self._pid == os.getpid()

    def submit(
        self,
        jobs: Sequence[Sealed],
        store: Callable[[], list[Enqueued]],
        failure: TransportUnavailable | None = None,
    ) -> list[Enqueued]:
        """Store jobs, or spool them if the store is unavailable or full, or a dependency is
        spooled. With the ``failure`` of an earlier attempt, spool them at once.

        Raises what ``store`` raises. If the jobs can be neither stored nor spooled, raises
        `TransportUnavailable`, `StoreFull` or `StoreCorrupt`.
        """
        if self._pid != os.getpid():
            self._begin()  # the thread is the parent's
        if not self._checked_file:
            self._checked_file = True
            self.look()
        while True:
            why: TransportError | None = failure
            if why is None and not self._spooling:
                try:
                    return store()
                except (TransportUnavailable, StoreFull) as error:
                    why = error
                except UnknownDependency as error:
                    if not self._has_dependency_of(jobs):
                        raise
                    why = error
            try:
                with self._lock:
                    if why is not None or self._spooling:
                        self._spool_jobs(jobs, why)
                        return [Enqueued(each.envelope.id, True) for each in jobs]
            except TransportError as error:
                if why is None:
                    return self._store_unspooled(jobs, store, error)
                raise _both_failed(why, error) from error

    def look(self) -> None:
        """Start forwarding in a thread if the spool has jobs."""
        try:
            waits = self.file.waiting() > 0
        except TransportError as error:
            logger.warning("%s", error)
            return
        if waits:
            with self._lock:
                self._run()

    def flush(self) -> Forwarded | None:
        """Forward all jobs now, in order. Return ``None`` if another process is forwarding.

        Raises `TransportError` if the store is unavailable; the remaining jobs stay spooled.
        """
        with self.file.forwarding() as is_ours:
            return self._forward_all() if is_ours else None

    def close(self) -> None:
        """Stop the forwarding thread. Spooled jobs stay in the file."""
        thread = self._thread if self._pid == os.getpid() else None
        self._closing.set()
        if thread is not None:
            thread.join(JOIN_TIMEOUT)
        self._begin()

    # -- spooling -----------------------------------------------------------------------------

    def _spool_jobs(self, jobs: Sequence[Sealed], why: TransportError | None) -> None:
        self.file.put(jobs if self._cipher is None else self._cipher.encrypt(jobs))
        if not self._spooling:
            logger.warning("jobs are kept in %s until they can be stored: %s", self.file.path, why)
        self._spooling = True
        self._run()

    def _store_unspooled(
        self, jobs: Sequence[Sealed], store: Callable[[], list[Enqueued]], error: TransportError
    ) -> list[Enqueued]:
        """Store jobs that the file has refused with ``error``. They may overtake the spooled ones,
        unless they have an ordered key or a dependency."""
        try:
            if any(map(_must_follow_others, jobs)) and not self._drain():
                raise TransportUnavailable("earlier jobs that these must follow are still spooled")
            return store()
        except (TransportUnavailable, StoreFull) as why:
            raise _both_failed(why, error) from error

    def _drain(self) -> bool:
        """Forward the spooled jobs, or wait for whoever does. Return whether none is left."""
        deadline = time.monotonic() + DRAIN_TIMEOUT
        while (done := self.flush()) is None and time.monotonic() < deadline:
            time.sleep(DRAIN_INTERVAL)
        return done is not None and not done.waiting

    def _has_dependency_of(self, jobs: Sequence[Sealed]) -> bool:
        return self.file.holds_any([each.job for one in jobs for each in one.envelope.after])

    # -- forwarding --------------------------------------------------------------------------

    def _run(self) -> None:
        if self._thread is None:
            self._thread = SupervisedThread(self._work, "taskmq-spool", [self._closing])
            self._thread.start()

    def _work(self, closing: threading.Event) -> None:
        while not closing.is_set():
            try:
                self.flush()
                with self._lock:
                    if not self.file.waiting():
                        self._spooling, self._thread = False, None
                        return
            except TransportError as error:
                logger.debug("cannot forward yet: %s", error)
            except Exception:
                logger.exception("forwarding failed")
            closing.wait(RETRY_INTERVAL)

    def _forward_all(self) -> Forwarded:
        done = self._forwarder.forward_all()
        self._sent.clear()
        if done.stored or done.refused:
            logger.info(
                "spool: %d jobs stored, %d refused, %d waiting",
                done.stored,
                done.refused,
                done.waiting,
            )
        return done


def _fingerprint(job: Sealed) -> tuple[str, int]:
    return job.envelope.id, hash(job.data)


def _must_follow_others(job: Sealed) -> bool:
    return bool(job.envelope.after) or any(limit.ordered for limit in job.envelope.limits)


def _both_failed(store_error: TransportError, spool_error: TransportError) -> TransportError:
    return type(spool_error)(f"{store_error}; spooling the jobs failed too: {spool_error}")
