"""Present the observed jobs as a store's, so that the usual searches work on them."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.model.forwarding import ForwardingTransport
from taskmq.model.scans import JobScan, ScanPage
from taskmq.records import JobRecord
from taskmq.transport import Transport

from .state import ClusterState

__all__ = ["ObservedStore"]


class ObservedStore(ForwardingTransport):
    def __init__(self, inner: Transport, state: ClusterState) -> None:
        super().__init__(inner)
        self._state = state

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        return self._state.get(job_ids)

    def scan(self, wanted: JobScan) -> ScanPage:
        return self._state.scan(wanted)
