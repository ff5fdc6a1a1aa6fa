"""The jobs that one transaction has loaded, in the form that the memory store's rules work on."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, cast

import msgspec

from taskmq.base.slices import pages_of
from taskmq.codec import Payload
from taskmq.jobs.documents import JOB_REVISION, job_kind
from taskmq.jobs.envelope import Sealed
from taskmq.transports._unique import entry_name
from taskmq.transports.memory.job import Job
from taskmq.transports.memory.lanes import READY_STATES
from taskmq.transports.memory.store import Key, Store
from taskmq.transports.redis.documents import stored_form

from .changes import Changes
from .edges import MAX_INLINE_EDGES, EdgeTable, write_edges
from .records import StoredJob, decode_job, encode, id_of
from .shared_results import SharedResults
from .transaction import Transaction, chunked

__all__ = ["CASCADE_SLICE", "WorkingSet", "decode_key"]

CASCADE_SLICE = 4000
READ_AHEAD_AFTER = 8
READ_AHEAD = 500
"""A walk along a chain needs one job after another. After a few such reads, each read also loads
this many jobs on either side in the store's order."""

decode_key = msgspec.msgpack.Decoder(Key).decode


class WorkingSet(Store):
    """A `Store` that loads jobs on demand. `save` turns its changes into the transaction's writes.

    Loading on demand costs a round trip, so callers first `load` what they know they will need.
    """

    def __init__(self, transaction: Transaction, failure_ttl: float | None = None) -> None:
        super().__init__()
        self.transaction = transaction
        self.loaded: dict[str, StoredJob] = {}
        self.stored: dict[str, bytes | None] = {}
        """Each record that was read, as it was; ``None`` if there is no such job."""
        self._stored_keys: dict[str, Key | None] = {}
        self._edge_tables: dict[str, EdgeTable] = {}
        self.shared = SharedResults(transaction)
        self._failure_ttl = failure_ttl
        self._single_reads = 0
        self.cascade_budget = CASCADE_SLICE
        """How many more dependents of lost jobs this transaction updates; see `cascades`."""
        self.failed_workflows: set[str | None] = set()
        """The fail-fast workflows whose revocation this transaction has left to `cascades`."""
        self.has_revoked_candidates = False
        """Whether a reservation has revoked some of the jobs that it chose."""
        self.jobs = cast("Any", _Jobs(self))
        self.dependents = cast("Any", _Dependents(self))
        self.workflows = cast("Any", _Workflows(self))

    # -- reading -----------------------------------------------------------------------------

    def accept(self, ids: Sequence[str], records: Sequence[bytes | None]) -> None:
        """Add records that the caller has read."""
        for job_id, data in zip(ids, records, strict=True):
            if job_id not in self.stored:
                self.stored[job_id] = data
                if data is not None:
                    job = self.loaded[job_id] = decode_job(job_id, data)
                    if job.has_edge_table:
                        table = EdgeTable(self.transaction, self.transaction.keys.edges(job_id))
                        self._edge_tables[job_id] = job.edges = cast("Any", table)

    def accept_keys(self, names: Sequence[str], values: Sequence[bytes | None]) -> None:
        for name, data in zip(names, values, strict=True):
            key = self._stored_keys[name] = None if data is None else decode_key(data)
            if key is not None:
                self.keys[name] = key

    def load(self, ids: Iterable[str], *, guarded: bool = False) -> None:
        """Read jobs in one round trip. ``guarded``: the transaction may create them."""
        missing = [job_id for job_id in ids if job_id not in self.stored]
        self.accept(missing, self._get(list(map(self.transaction.keys.job, missing)), guarded))

    def load_keys(self, names: Iterable[str | None]) -> None:
        """Read idempotency keys in one round trip."""
        missing = [name for name in names if name is not None and name not in self._stored_keys]
        keys = list(map(self.transaction.keys.idempotency, missing))
        self.accept_keys(missing, self._get(keys, guarded=True))

    def load_for(self, batch: Sequence[Sealed]) -> None:
        """Read all that storing a batch depends on."""
        envelopes = [sealed.envelope for sealed in batch]
        self.load([envelope.id for envelope in envelopes], guarded=True)
        self.load({need.job for envelope in envelopes for need in envelope.after})
        self.load_keys(envelope.key for envelope in envelopes)
        self.load_keys(entry_name(each.task, each.unique) for each in envelopes if each.unique)
        self.load_key_holders()

    def load_key_holders(self) -> None:
        """Read the jobs that the loaded keys name."""
        self.load({key.job_id for key in self.keys.values()})

    def load_dependents(self, jobs: Iterable[StoredJob]) -> None:
        """Read the jobs that wait for these, and their edges to these."""
        # A very wide fan-out is read on demand, since a failure does not need it now.
        narrow = (job for job in jobs if 0 < len(job.dependents) <= CASCADE_SLICE)
        self.load_edges({job.id: job.dependents for job in narrow})

    def load_edges(self, dependents: Mapping[str, Sequence[str]]) -> None:
        """Read the given dependents of each job, and their edges to it."""
        needs: defaultdict[str, list[str]] = defaultdict(list)
        for job_id, ids in dependents.items():
            for dependent in ids:
                needs[dependent].append(job_id)
        self.load(needs)
        wanted = [(table, needs[id]) for id, table in self._edge_tables.items() if id in needs]
        replies = self.transaction.read([("HMGET", table.key, *ids) for table, ids in wanted])
        for (table, ids), values in zip(wanted, replies, strict=True):
            table.accept(ids, values)

    def load_members(self, members: Iterable[bytes]) -> list[StoredJob]:
        """The jobs of a sorted set's members, in their order."""
        ids = list(map(id_of, members))
        self.load(ids)
        return [self.loaded[job_id] for job_id in ids if job_id in self.loaded]

    def load_on_demand(self, ids: Sequence[str]) -> None:
        missing = [job_id for job_id in ids if job_id not in self.stored]
        if not missing:
            return
        self.load(missing)
        self._single_reads += 1
        job = self.loaded.get(missing[0])
        if job is not None and self._single_reads > READ_AHEAD_AFTER:
            bounds = str(job.sequence - READ_AHEAD), str(job.sequence + READ_AHEAD)
            order = self.transaction.keys.index("order")
            self.load_members(*self.transaction.read([("ZRANGEBYSCORE", order, *bounds)]))

    def _get(self, keys: list[str], guarded: bool) -> list[bytes | None]:
        guard = self.transaction.guard(keys) if guarded else []
        replies = self.transaction.read([*guard, *chunked("MGET", None, keys)])
        return [value for reply in replies[len(guard) :] for value in reply]

    def number_from(self, last: int, count: int) -> None:
        """New jobs, and those that move to the end, get the ``count`` numbers up to ``last``."""
        self._sequence = last - count

    # -- called by the memory store's rules ----------------------------------------------------

    def next_token(self) -> int:
        """The server's time, which does not go back when a failover loses writes."""
        return self.transaction.server_microseconds

    def add(self, sealed: Sealed, now: float, **_placement: Any) -> Job:
        self._sequence += 1
        job = StoredJob.new(sealed, self._sequence, now)
        self.loaded[job.id] = job
        self._index_job(job, now)
        return job

    def move_to_end(self, job: Job) -> None:
        self._sequence += 1
        job.sequence = self._sequence

    def extend(self, job: Job, lease_until: float) -> None:
        job.lease_until = lease_until

    def delete(self, job: Job) -> None:
        self.load_keys([job.key])
        self.fix_key_end(job)
        self.release_inputs(job)
        del self.loaded[job.id]

    def put_key(self, name: str, key: Key) -> None:
        self.keys[name] = key

    def input_for(self, dependent: Job, job_id: str, result: Payload) -> Payload:
        parent = self.loaded.get(job_id)
        if parent is not None and len(parent.dependents) == 1:
            return result
        return self.shared.add_reader(dependent.id, job_id, result)

    def release_inputs(self, job: Job) -> None:
        self.shared.release(job)

    def resolve(self, job_id: str, stored: Payload) -> Payload:
        return self.shared.resolve({job_id: stored})[job_id]

    def _index_job(self, job: Job, now: float) -> None:
        stored = cast("StoredJob", job)
        stored.is_delayed = job.visible_at > now and job.state in READY_STATES
        stored.failure_ttl = self._failure_ttl if job.dead_reason == "error" else None

    def defers_failure(self, job: Job) -> bool:
        dependents = cast("StoredJob", job).dependents
        if len(dependents) <= self.cascade_budget:
            self.cascade_budget -= len(dependents)
            return False
        for part in pages_of(dependents, CASCADE_SLICE):
            self._defer(self.transaction.keys.cascades[0], (job.id, job.enqueued_at, part))
        return True

    def defers_fail_fast(self, job: Job) -> bool:
        keys = self.transaction.keys
        if job.workflow in self.failed_workflows:
            return True
        (size,) = self.transaction.read([("ZCARD", keys.index(f"workflow:{job.workflow}"))])
        if size <= CASCADE_SLICE and not self.transaction.has_cascade:
            return False
        self._defer(keys.cascades[1], (job.id, job.enqueued_at, job.workflow, job.finished_at, 0))
        self.failed_workflows.add(job.workflow)
        return True

    def _defer(self, key: str, entry: object) -> None:
        self.transaction.writes.append(("RPUSH", key, encode(entry)))
        self.transaction.has_cascade = True

    def _unindex(self, job: Job) -> None:
        """`save` finds the index entries to remove."""

    # -- writing -----------------------------------------------------------------------------

    def write_job_documents(
        self, job_id: str, changes: Mapping[str, bytes | None], command: Literal["HSET", "HSETNX"]
    ) -> None:
        """Write or delete a job's own documents."""
        key = self.transaction.keys.documents(job_kind(job_id))
        for name, data in changes.items():
            self.transaction.writes.append(
                ("HDEL", key, name)
                if data is None
                else (command, key, name, stored_form(JOB_REVISION, data))
            )

    def save(self) -> None:
        self.shared.save()
        changes = Changes(self.transaction.keys)
        for job_id, before in self.stored.items():
            job = self.loaded.get(job_id)
            if job_id in self._edge_tables or (job and len(job.edges) > MAX_INLINE_EDGES):
                self._save_edges(job_id, job)
            data = None if job is None else encode(job)
            if data != before:
                changes.put_job(job_id, before, job, data)
        for name, old in self._stored_keys.items():
            if (key := self.keys.get(name)) != old:
                changes.put_key(name, key)
        self.transaction.writes += changes.commands()

    def _save_edges(self, job_id: str, job: StoredJob | None) -> None:
        """Write the edges that belong in a hash, and take them out of the job."""
        writes, key = self.transaction.writes, self.transaction.keys.edges(job_id)
        if job is not None and isinstance(table := cast("object", job.edges), EdgeTable):
            writes += table.changes()
            job.edges = {}
            return
        writes.append(("DEL", key))
        if job is not None:
            job.has_edge_table = len(job.edges) > MAX_INLINE_EDGES
            if job.has_edge_table:
                writes += write_edges(key, job.edges)
                job.edges = {}


class _Jobs:
    """`Store.jobs`."""

    def __init__(self, store: WorkingSet) -> None:
        self._store = store

    def get(self, job_id: str) -> StoredJob | None:
        if job_id not in self._store.stored:
            self._store.load_on_demand([job_id])
        return self._store.loaded.get(job_id)

    def __getitem__(self, job_id: str) -> StoredJob:
        job = self.get(job_id)
        if job is None:
            raise KeyError(job_id)
        return job

    def __contains__(self, job_id: str) -> bool:
        return self.get(job_id) is not None


class _Dependents:
    """`Store.dependents`. Each job's record lists the jobs that wait for it."""

    def __init__(self, store: WorkingSet) -> None:
        self._store = store

    def get(self, job_id: str, default: Sequence[str]) -> Sequence[str]:
        job = self._store.loaded.get(job_id)
        if job is None or not job.dependents:
            return default
        self._store.load_on_demand(job.dependents)
        return job.dependents

    def setdefault(self, job_id: str, _default: list[str]) -> list[str]:
        return cast("StoredJob", self._store.jobs[job_id]).dependents


class _Workflows:
    """`Store.workflows`: the ids of a workflow's jobs, in the store's order."""

    def __init__(self, store: WorkingSet) -> None:
        self._store = store
        self._read: set[str] = set()

    def __getitem__(self, workflow: str) -> list[str]:
        store = self._store
        if workflow not in self._read:
            self._read.add(workflow)
            key = store.transaction.keys.index(f"workflow:{workflow}")
            store.load_members(*store.transaction.read([("ZRANGE", key, "0", "-1")]))
        jobs = [job for job in store.loaded.values() if job.workflow == workflow]
        return [job.id for job in sorted(jobs, key=lambda job: job.sequence)]
