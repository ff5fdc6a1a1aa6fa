"""A view of the store that includes the jobs in the outbox, for result handles."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from taskmq.errors import TransportBusy, TransportUnavailable
from taskmq.jobs.envelope import try_load
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Listener, Transport
from taskmq.transport.outbox_table import Row
from taskmq.transport.repeated_calls import is_same_call, may_reuse_id
from taskmq.transport.wrappers import ForwardingTransport

from .backlog import record_of
from .outbox import Outbox

__all__ = ["StoreWithOutbox"]

MAX_WAIT = 0.5
"""Seconds between two reads. The store sends no wake-up for a refused job or a duplicate."""


class StoreWithOutbox(ForwardingTransport):
    """A transport whose `get`, `revoke`, `reschedule` and workflow queries see the outbox."""

    def __init__(self, store: Transport, outbox: Outbox) -> None:
        super().__init__(store)
        self._outbox = outbox

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        outage = None
        try:
            found = dict(zip(job_ids, self.inner.get(job_ids), strict=True))
        except TransportUnavailable as error:
            found, outage = dict.fromkeys(job_ids), error  # the outbox may have them all
        missing = [job_id for job_id, record in found.items() if _may_be_in_outbox(record)]
        rows = self._outbox.rows_of(missing)
        self._outbox.has_shown_jobs |= bool(rows)
        found |= {row.id: record_of(row) for row in rows if _is_current(row, found[row.id])}
        # A job that is in neither may have been relayed between the two reads.
        others = [job_id for job_id in missing if found[job_id] is None]
        if others and outage is not None:
            raise outage
        if others:
            owners = {row.id: row.stored_as for row in rows}
            records = self.inner.get([owners.get(job_id) or job_id for job_id in others])
            found |= zip(others, records, strict=True)
        return [found[job_id] for job_id in job_ids]

    def find(self, filter: JobFilter) -> list[JobRecord]:
        """For a workflow in the outbox, the first page has all matching jobs."""
        if filter.ids and not filter.with_results:
            return self._states(filter)
        found = self.inner.find(filter)
        if found or filter.workflow is None or filter.after or filter.key:
            return found
        rows = self._outbox.table.of_workflow(filter.workflow)
        if not rows or self.inner.find(JobFilter(workflow=filter.workflow, limit=1)):
            return self.inner.find(filter)  # it may have been relayed meanwhile
        self._outbox.has_shown_jobs = True
        return [job for job in map(record_of, rows) if _matches(job, filter)]

    def _states(self, filter: JobFilter) -> list[JobRecord]:
        """For `taskmq.transport.job_states.states_of`, which asks `get` for the jobs left out
        here."""
        try:
            return [job for job in self.inner.find(filter) if not _may_be_in_outbox(job)]
        except TransportUnavailable:
            return []

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        revoke = partial(self.inner.revoke, terminate=terminate, by=by)
        done = dict(zip(job_ids, revoke(job_ids), strict=True))
        if others := [job_id for job_id in job_ids if not done[job_id]]:
            self._outbox.relay_for_revoke(set(others))
            owners = {row.id: row.stored_as for row in self._outbox.table.with_ids(others)}
            done |= zip(others, revoke([owners.get(each) or each for each in others]), strict=True)
        return [done[job_id] for job_id in job_ids]

    def reschedule(self, job_id: str, eta: float) -> bool:
        """A job in the outbox is relayed first, in its turn. Raises `TransportBusy` if it stays."""
        if self._awaits_relay(job_id):
            self._outbox.flush(lambda: not self._awaits_relay(job_id))
            if self._awaits_relay(job_id):
                raise TransportBusy(
                    f"job {job_id} is still in the outbox, and was not rescheduled: try again "
                    "when its queue has room"
                )
        (job,) = self.get([job_id])  # the relay may have merged it into another job
        return job is not None and super().reschedule(job.id, eta)

    def _awaits_relay(self, job_id: str) -> bool:
        rows = self._outbox.table.with_ids([job_id])
        return any(row.stored_as is None and record_of(row).state not in TERMINAL for row in rows)

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> _PollingListener:
        return _PollingListener(self.inner.listen(queues, jobs, kinds), self._outbox)


def _may_be_in_outbox(stored: JobRecord | None) -> bool:
    return stored is None or stored.state is JobState.REVOKED


def _is_current(row: Row, stored: JobRecord | None) -> bool:
    """Whether a row describes its id: the store has no such job, or one that the row replaces."""
    if row.stored_as is not None:
        return False
    if stored is None:
        return True
    call = try_load(row.envelope)
    return call is not None and may_reuse_id(stored, call) and not is_same_call(stored, call)


def _matches(job: JobRecord, wanted: JobFilter) -> bool:
    return (
        (not wanted.states or job.state in wanted.states)
        and wanted.task in (None, job.task)
        and wanted.queue in (None, job.queue)
    )


class _PollingListener:
    """A listener that wakes at least every `MAX_WAIT` seconds, once a job was seen in the
    outbox."""

    def __init__(self, listener: Listener, outbox: Outbox) -> None:
        self._outbox = outbox
        self._listener = listener

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listener, name)

    def wait(self, timeout: float | None) -> bool:
        if not self._outbox.has_shown_jobs or (timeout is not None and timeout <= MAX_WAIT):
            return self._listener.wait(timeout)
        self._listener.wait(MAX_WAIT)
        return True
