"""Count and hash a source's contents. Equal inventories mean that nothing has written to it."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

import msgspec

from taskmq.jobs.deliveries import DEDUP_PREFIX
from taskmq.states import JobState
from taskmq.transport import Transport
from taskmq.transport.transfer import Exporter, JobSnapshot

__all__ = ["CLAIMS", "KEYS", "PAUSES", "RATES", "Inventory", "chained", "section_of"]

KEYS, CLAIMS, RATES, PAUSES = "keys", "dedup keys", "rates", "pauses"

_encode = msgspec.msgpack.Encoder().encode


def chained(digest: bytes, values: Iterable[object]) -> bytes:
    """A digest, extended by some values. It does not depend on how they are sliced."""
    for value in values:
        digest = hashlib.blake2b(digest + _encode(value), digest_size=16).digest()
    return digest


def section_of(kind: str) -> str:
    """The section of a kind of documents. Kinds that differ only after a colon share one."""
    return f"documents:{kind.partition(':')[0]}"


@dataclass
class Inventory:
    """What a source holds. Data other than jobs is grouped in sections."""

    states: Counter[JobState] = field(default_factory=Counter)
    last_position: int = 0
    digest: bytes = b""
    """Of the jobs."""
    sections: dict[str, bytes] = field(default_factory=dict)
    """The digest of each section that is not empty."""

    def add_job(self, job: JobSnapshot) -> None:
        self.states[job.record.state] += 1
        self.last_position = job.position
        self.digest = chained(self.digest, [job])

    def add_sections(self, source: Transport, exporter: Exporter) -> None:
        for keys in exporter.job_keys():
            self._add(KEYS, keys)
        for leases in exporter.leases():
            self._add(CLAIMS, [each for each in leases if each.name.startswith(DEDUP_PREFIX)])
        for rates in exporter.rates():
            self._add(RATES, rates)
        self._add(PAUSES, [*source.paused(), *source.paused_workflows()])
        for documents in exporter.documents():
            for document in documents:
                self._add(section_of(document.kind), [document])

    def _add(self, section: str, values: Iterable[object]) -> None:
        if digest := chained(self.sections.get(section, b""), values):
            self.sections[section] = digest
