"""Present the observed jobs through a transport, so that the usual searches work on them."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from taskmq.admin.jobs import is_tombstone
from taskmq.jobs.envelope import try_load
from taskmq.records import JobFilter, JobRecord
from taskmq.transport import Transport
from taskmq.transport.documents.added_jobs import lost_envelope
from taskmq.transport.scans import JobScan, ScanPage, scan_of
from taskmq.transport.wrappers import ForwardingTransport

from .state import ClusterState

__all__ = ["CompletedStore", "ObservedStore"]


class ObservedStore(ForwardingTransport):
    """The observed jobs, for a broker without a job store."""

    def __init__(self, inner: Transport, state: ClusterState) -> None:
        super().__init__(inner)
        self._state = state

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        return self._state.get(job_ids)

    def scan(self, wanted: JobScan) -> ScanPage:
        return self._state.scan(wanted)


class CompletedStore(ForwardingTransport):
    """A store's jobs, with what they lack and events have reported."""

    def __init__(self, inner: Transport, state: ClusterState) -> None:
        super().__init__(inner)
        self._state = state

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        return [job and self._completed(job) for job in self.inner.get(job_ids)]

    def find(self, filter: JobFilter) -> list[JobRecord]:
        return list(map(self._completed, self.inner.find(filter)))

    def scan(self, wanted: JobScan) -> ScanPage | None:
        page = scan_of(self.inner, wanted)
        return page and replace(page, jobs=list(map(self._with_envelope, page.jobs)))

    def _completed(self, stored: JobRecord) -> JobRecord:
        (observed,) = self._state.get([stored.id])
        if observed is not None and is_tombstone(stored, observed):
            return observed
        return self._with_envelope(stored)

    def _with_envelope(self, stored: JobRecord) -> JobRecord:
        observed = self._state.get([stored.id])[0] if lost_envelope(stored) else None
        if observed is None or (envelope := try_load(observed.envelope)) is None:
            return stored
        if kept := try_load(stored.envelope):
            envelope = replace(envelope, headers=envelope.headers | kept.headers)
        return replace(stored, envelope=msgspec.json.encode(envelope))
