"""Restore a worker's jobs after Redis has lost them to eviction, a flush or an older snapshot.

The worker keeps copies of the jobs that it holds, of those that it gave back to the store, and of
the jobs that wait for either. A missing job alone proves nothing: another worker may have finished
it. So each exchange stores a rising step number in a marker beside the jobs, and checks the last
one first. If the marker is gone or older, the jobs of later steps were lost, and the copies are
stored again, except those that another worker says it has finished. Audits find keys that
were evicted alone, and copies that are no longer needed. A worker that stops lists the jobs
that it leaves in the store, and the next worker of their queue adopts them: it reads its copies.

See docs/adr/0022.
"""

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from taskmq.base.clock import Clock
from taskmq.base.deadlines import anew
from taskmq.codec import Payload
from taskmq.errors import MessageError, TransportError
from taskmq.jobs.envelope import load
from taskmq.transport import (
    MAX_BATCH_BYTES,
    Delivery,
    Exchange,
    LeaseStatus,
    Reservation,
    Settled,
    Settlement,
)
from taskmq.transport.server_clock import ServerClock, shifted
from taskmq.transports.redis.exchange import Answer, deliveries_of
from taskmq.transports.redis.wire import Arguments, decode_stored, fields_of, raw_bytes

from .copies import Copies, Delivered, Successor

__all__ = ["Recovery"]

logger = logging.getLogger("taskmq.redis")

GONE, INTACT, DAMAGED = range(3)
"""The statuses of audit.lua."""
AUDIT_INTERVAL = 1.0
"""The minimum number of seconds between audits."""
OBJECTION_TIME = 2.0
"""Seconds by which a restored job that was due is delayed, so that a worker that has run it
meanwhile can remove it."""
JOIN_AUDIT_INTERVAL = 5.0
MAX_AUDIT_BACKOFF = 60.0
PAGE = 500
"""Jobs in one script."""
PAGE_TIMEOUT = 5.0
"""Seconds for each call of a stopping worker, whose number of calls depends on its copies."""
MAX_AUDITED = 10 * PAGE
PAGES_AT_ONCE = 4
"""Pages of successors read in one call. Later audits copy the rest of a larger workflow."""

Copy = Delivered | Successor
Run = Callable[[str, Arguments], Any]
"""Runs a script, with the store's time and lists among its arguments."""


class Recovery:
    """Thread-safe. Methods raise `TransportError` unless they say otherwise."""

    def __init__(self, run: Run, clock: Clock, server_clock: ServerClock) -> None:
        self._run, self._clock, self._server_clock = run, clock, server_clock
        self._copies = Copies()
        self._lock = threading.RLock()
        self._name = f"\0marker:{secrets.token_hex(8)}"  # no job id has a control character
        self._step = self._stored_step = self._restorations = 0
        self._audited_at = self._joins_audited_at = float("-inf")
        self._has_peers = False  # whether a delayed job has ever ended elsewhere
        self._unread: list[str] = []  # deliveries whose successors are not copied yet
        self._frontier: list[str] = []  # the next successors to copy

    # -- around an exchange --------------------------------------------------------------------

    def marker(self) -> Arguments:
        """``ARGS.marker`` for the next step."""
        with self._lock:
            self._step += 1
            expected = self._stored_step if self._copies else 0
            return {"name": self._name, "expected": expected, "next": self._step}

    def begin_settling(self, settlements: Sequence[Settlement]) -> list[str]:
        """Keep these jobs' copies until `record`. Returns the ids of those that have successors."""
        feeding = []
        with self._lock:
            for settlement in settlements:
                if copy := self._copies.copy_of(settlement.delivery):
                    copy.is_settling = True
                    if copy.dependents and self._copies.successors:
                        feeding.append(copy.delivery.job_id)
        return feeding

    def record(
        self,
        step: int,
        settlements: Sequence[Settlement],
        wanted: Reservation | None,
        exchange: Exchange,
        answer: Answer,
    ) -> None:
        """Update the copies after an exchange. Does not raise."""
        if not settlements and not exchange.deliveries:
            return
        with self._lock:
            copies, now = self._copies, self._clock.now()
            self._stored_step = max(self._stored_step, step)
            for settlement, status in zip(settlements, exchange.settled, strict=True):
                copy = copies.take_leased(settlement.delivery)
                is_a_job = settlement.delivery.job_id not in answer.returned
                if copy is not None and status is not Settled.LEASE_LOST and is_a_job:
                    copies.settle(copy, settlement, step, now)
            for readied in exchange.readied:
                copies.drop_results(readied.job_id)
            for delivery in exchange.deliveries:
                if wanted is not None and delivery.envelope:
                    copies.add_leased(Delivered(delivery, step, wanted.worker, wanted.lease))
            self._copy_successors(answer)

    def adopt(self, wanted: Reservation) -> bool:
        """Copy some of the jobs that a stopped worker has left in these queues. Returns false
        after an error, which it does not raise."""
        with self._lock:
            marker = self.marker()
            arguments = {"queues": list(wanted.queues), "worker": wanted.worker, "marker": marker}
            try:
                reply = self._run("adopt", {**arguments, "max_bytes": MAX_BATCH_BYTES})
            except TransportError as error:
                logger.debug("cannot copy the jobs of a stopped worker: %s", error)
                return False
            data, envelopes, edges, due_times = reply
            answer, step = msgspec.msgpack.decode(data, type=Answer), marker["next"]
            deliveries = deliveries_of(answer, envelopes, edges)
            offset = self._server_clock.best_offset()
            for delivery, visible_at in zip(deliveries, due_times, strict=True):
                due_at = float(visible_at) - offset
                copy = Delivered(delivery, step, wanted.worker, wanted.lease, due_at=due_at)
                self._copies.add_delayed(copy, due_at)
                self._stored_step = max(self._stored_step, step)
            self._copy_successors(answer)
        return True

    def delayed_jobs(self, queues: Collection[str]) -> list[tuple[float, str]]:
        """Due time and id of the jobs that the worker has given back to these queues, in order.
        Some may have ended elsewhere since. Does not raise."""
        with self._lock:
            copies = [
                each for each in self._copies.delayed.values() if each.delivery.queue in queues
            ]
        jobs = [(each.due_at or 0.0, each.delivery.job_id) for each in copies]
        return sorted(jobs, key=lambda job: job[0])

    def _copy_successors(self, answer: Answer) -> None:
        for job_id, first, has_more in answer.feeding:
            if copy := self._copies.delivered(job_id):
                self._link(copy, first, has_more=has_more)
        if self._unread:
            with suppress(TransportError):  # `audit` tries again
                self._read_successors()

    def _link(self, copy: Delivered, first: str, *, has_more: bool) -> None:
        is_known = len(copy.dependents) > 1 or not has_more
        copy.dependents = copy.dependents if has_more and is_known else (first,)
        if not is_known or first not in self._copies.successors:
            self._unread.append(copy.delivery.job_id)

    def _read_successors(self) -> None:
        for _ in range(PAGES_AT_ONCE):
            running = [each for each in self._unread if self._copies.delivered(each)]
            if not running and not self._frontier:
                break
            arguments = {"running": running, "waiting": self._frontier[:PAGE]}
            left, found = self._run("successors", {**arguments, "max_bytes": MAX_BATCH_BYTES})
            has_room = self._keep_successors(found)
            more = dict.fromkeys([*self._frontier[PAGE:], *_texts(left)] if has_room else ())
            self._frontier = [each for each in more if each not in self._copies.successors]
            self._unread = []
        self._unread = []

    def _keep_successors(self, found: Sequence[Any]) -> bool:
        """Copy the jobs in a reply of successors.lua. Returns whether all fit."""
        for name, names, *stored in found:
            job_id, dependents = name.decode(), _texts(names)
            if not stored:
                if delivered := self._copies.delivered(job_id):
                    delivered.dependents = dependents
                continue
            record, envelope, after = stored
            after = _texts(after) or _dependencies_of(record, envelope)
            copy = Successor(job_id, dependents, record, envelope, after, self._stored_step)
            if not self._copies.add_successor(copy):
                return False
        return True

    # -- leases --------------------------------------------------------------------------------

    def statuses(
        self, deliveries: Sequence[Delivery], ask: Callable[[], list[LeaseStatus]]
    ) -> list[LeaseStatus]:
        """The answer of ``ask``, in which a lease is lost only if the job has not vanished."""
        before = self._restorations
        statuses = ask()
        if LeaseStatus.LOST not in statuses:
            self.audit()
            return statuses
        with self._lock:
            self._audit([], [])
            if self._restorations != before:
                statuses = ask()
            for delivery, status in zip(deliveries, statuses, strict=True):
                copy = self._copies.copy_of(delivery)
                if status is LeaseStatus.LOST and copy and not copy.is_settling:
                    self._copies.take_leased(delivery)
        return statuses

    # -- audits --------------------------------------------------------------------------------

    def next_audit_at(self) -> float | None:
        """When the worker should call again, although the store may have nothing due."""
        with self._lock:
            due = self._copies.next_audit_at()
            return None if due is None else max(due, self._audited_at + AUDIT_INTERVAL)

    def audit(self) -> bool:
        """Check the copies that are due, and return whether any was restored. Does not raise."""
        now = self._clock.now()
        if now < self._audited_at + AUDIT_INTERVAL or not self._lock.acquire(blocking=False):
            return False
        before, copies = self._restorations, self._copies
        try:
            joins: list[Successor] = []
            if now >= self._joins_audited_at + JOIN_AUDIT_INTERVAL:
                self._joins_audited_at, joins = now, list(copies.joins.values())
                if copies.successors:
                    copies.drop_unneeded_successors()
                if not copies.successors:
                    self._frontier = []
            due = copies.take_due(now, MAX_AUDITED)
            for copy in due:
                overdue = now - (copy.due_at or now)
                copies.audit_at(copy, now + min(overdue / 4, MAX_AUDIT_BACKOFF))
            if due or joins or self._unread or self._frontier:
                self._audited_at = now
                self._read_successors()
                for page in _audit_pages(due, joins):
                    self._audit(*page)
        except TransportError as error:
            logger.debug("cannot audit this worker's jobs: %s", error)
        finally:
            self._lock.release()
        return self._restorations != before

    def finish(self) -> None:
        """Leave every copy intact in the store, and delete the marker: the worker stops."""
        with self._lock:
            copies = self._copies
            if not self._stored_step or copies.leased:
                return
            for page in _audit_pages(list(copies.delayed.values()), list(copies.joins.values())):
                with anew(PAGE_TIMEOUT):
                    self._audit(*page)
            with anew(PAGE_TIMEOUT):
                self._run("restore", {"entries": [], "unmark": self._name})
            self._copies, self._stored_step = Copies(), 0

    def _audit(self, delayed: Sequence[Delivered], joins: Sequence[Successor]) -> None:
        arguments = {
            "marker": self.marker(),
            "delayed": [(each.delivery.job_id, each.delivery.token) for each in delayed],
            "joins": [(each.id, next(iter(each.results))) for each in joins],
        }
        survived, statuses = self._run("audit", arguments)
        if survived >= 0:
            self.restore_all(survived)
            return
        audited: list[Copy] = [*delayed, *joins]
        damaged: list[Copy] = []
        for copy, status in zip(audited, statuses, strict=True):
            if status == DAMAGED:
                damaged.append(copy)
            elif status == GONE and isinstance(copy, Delivered):
                self._copies.drop_delayed(copy.delivery.job_id)
                self._has_peers = True
            elif status == GONE and isinstance(copy, Successor):
                self._copies.drop_results(copy.id)
        if damaged:
            self._restore(damaged, self._step)

    # -- restoring -----------------------------------------------------------------------------

    def restore_all(self, survived: int) -> None:
        """The server has lost the records that were stored after the step ``survived``."""
        with self._lock:
            copies = self._copies
            ended = [(job_id, token) for job_id, token, step in copies.ended if step > survived]
            for start in range(0, len(ended), 2 * PAGE):
                self._run("restore", {"entries": [], "ended": ended[start : start + 2 * PAGE]})
            now = self._clock.now()
            for copy in copies.delayed.values() if self._has_peers else ():
                if copy.due_at is not None and copy.due_at <= now:
                    copy.due_at = now + OBJECTION_TIME
            # A job's dependents come before it, so that they are there when it runs.
            successors = copies.needed_successors()[::-1]
            delivered = [*copies.leased.values(), *copies.delayed.values()]
            count = self._restore([*successors, *delivered], survived)
            marker = self.marker()
            self._run("restore", {"entries": [], "marker": marker})
            self._stored_step = marker["next"]
        logger.warning(
            "Redis has lost data (eviction, a flush, a restart or a failover); this worker has "
            "stored %d of its tasks again. Tasks that no worker had taken may be lost",
            count,
        )

    def restore_edges(self, job_ids: Iterable[str]) -> None:
        """Restore the links from these leased jobs to their dependents."""
        with self._lock:
            copies = self._copies
            leased = [copies.leased[job_id] for job_id in job_ids if job_id in copies.leased]
            direct = dict.fromkeys(each for copy in leased for each in copy.dependents)
            waiting = [copies.successors[each] for each in direct if each in copies.successors]
            self._restore([*waiting, *leased], self._step)

    def _restore(self, copies: Sequence[Copy], survived: int) -> int:
        try:
            pages = _pages(copies, survived, self._server_clock.offset())
            return sum(self._run("restore", {"entries": entries}) for entries in pages)
        finally:  # counted last, so that `statuses` repeats a check that ran during the writes
            self._restorations += 1


def _audit_pages(
    delayed: Sequence[Delivered], joins: Sequence[Successor]
) -> Iterator[tuple[Sequence[Delivered], Sequence[Successor]]]:
    for start in range(0, max(len(delayed), len(joins)), PAGE):
        yield delayed[start : start + PAGE], joins[start : start + PAGE]


def _texts(values: Iterable[bytes]) -> list[str]:
    return [value.decode() for value in values]


def _dependencies_of(record: bytes, envelope: bytes) -> list[str]:
    """The dependencies of a waiting job whose edges were evicted before they were copied."""
    if target := decode_stored(record).delegated_to:
        return [target]
    try:
        return [need.job for need in load(envelope).after]
    except MessageError:
        return []


def _pages(copies: Iterable[Copy], survived: int, offset: float) -> Iterator[list[Arguments]]:
    page: list[Arguments] = []
    size = 0
    for copy in copies:
        try:
            entry = (
                _of_delivered(copy, offset) if isinstance(copy, Delivered) else _of_successor(copy)
            )
        except MessageError:  # it could not have run
            continue
        page.append({**entry, "dependents": copy.dependents, "is_lost": copy.step > survived})
        size += len(entry["envelope"])
        if len(page) == PAGE or size >= MAX_BATCH_BYTES:
            yield page
            page, size = [], 0
    if page:
        yield page


def _of_delivered(copy: Delivered, offset: float) -> Arguments:
    """``offset`` is the server's time minus this host's."""
    delivery, due_at = copy.delivery, copy.due_at and copy.due_at + offset
    waiting = "RETRYING" if delivery.attempt > 1 else "QUEUED"
    job = {
        **msgspec.to_builtins(fields_of(shifted(load(delivery.envelope), offset))),
        "queue": delivery.queue,
        "priority": delivery.priority,
        "state": "RUNNING" if copy.due_at is None else waiting,
        "visible_at": due_at or delivery.lease_until - copy.lease,
        "token": delivery.token,
        "attempt": delivery.attempt,
        "deliveries": delivery.deliveries,
        "reclaims": delivery.reclaims,
        "worker": copy.worker,
    }
    return {
        "id": delivery.job_id,
        "job": job,
        "lease": copy.lease,
        "envelope": raw_bytes(delivery.envelope),
        "edges": [(name, _edge(value)) for name, value in (delivery.inputs or {}).items()],
    }


def _of_successor(copy: Successor) -> Arguments:
    results = copy.results
    return {
        "id": copy.id,
        "record": raw_bytes(copy.record),
        "envelope": raw_bytes(copy.envelope),
        "edges": [
            (name, name in results and _edge(results[name]))
            for name in dict.fromkeys([*copy.dependencies, *results])
        ],
    }


def _edge(result: Payload | None) -> msgspec.Raw:
    """The edge value of a succeeded dependency, as dependencies.lua stores it."""
    return raw_bytes(b"+" if result is None else b"=%b\0%b" % (result.codec.encode(), result.data))
