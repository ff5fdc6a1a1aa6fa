"""Find the keys that a store has in plaintext from before encryption was switched on.

New jobs keep using those, because a hash would not match the earlier jobs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from taskmq.base.clock import Clock
from taskmq.base.deadlines import anew
from taskmq.codec import ENCRYPTED
from taskmq.config import Config
from taskmq.jobs.envelope import DAY, Envelope, try_load
from taskmq.jobs.limits import KEY_PREFIX, entry_name
from taskmq.records import JobFilter
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport, unique_holders

from .hash_secret import Secret, Write, new_document
from .key_hashes import KeyHasher, own_limits

__all__ = ["PlainKeys"]

KIND = "plain_concurrency_keys"
MIN_TRANSITION = 7 * DAY
PAGE = 500
MAY_RUN = (
    *sorted(set(JobState) - TERMINAL - {JobState.UNKNOWN}),
    JobState.FAILED,
    JobState.SKIPPED,
)


class PlainKeys:
    """Methods raise `TransportError`. On a store that was new, they make no request."""

    def __init__(self, store: Transport, config: Config, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._transition = max(MIN_TRANSITION, config.key_ttl, config.dedup_ttl)
        self._timeout = config.publish_timeout
        self._stored: dict[str, frozenset[str]] = {}
        self._proposed: dict[str, frozenset[str]] = {}

    def may_exist(self, secret: Secret, ttl: float = 0.0) -> bool:
        """Whether a key with this lifetime may be left from before encryption."""
        age = self._clock.now() - secret.created_at
        return secret.follows_plaintext and age < self._transition + ttl

    def hasher_for_jobs(self, secret: Secret, jobs: Sequence[Envelope], write: Write) -> KeyHasher:
        if not secret.follows_plaintext:
            return KeyHasher(secret.value)
        names = {job.key for job in jobs if job.key and self.may_exist(secret, job.key_ttl)}
        if self.may_exist(secret):
            names |= {entry_name(job.task, job.unique) for job in jobs if job.unique}
        limits = self._limits(secret, write) if any(map(_concurrency_keys, jobs)) else ()
        return KeyHasher(secret.value, self._in_use(list(names)), limits)

    def hasher_for_names(self, secret: Secret, names: Sequence[str]) -> KeyHasher:
        """For idempotency keys, and the entry names of unique keys."""
        return KeyHasher(secret.value, self._in_use(names) if self.may_exist(secret) else ())

    def _in_use(self, names: Sequence[str]) -> set[str]:
        """The store does not say which of the names it has found, hence the bisection."""
        found = len(unique_holders(self._store, names)) if names else 0
        if found in (0, len(names)):
            return set(filter(self._is_live, names[:found]))
        half = len(names) // 2
        return self._in_use(names[:half]) | self._in_use(names[half:])

    def _is_live(self, name: str) -> bool:
        """The entry of a unique key stays for a while after its job has finished."""
        if not name.startswith(KEY_PREFIX):
            return True
        jobs = self._store.get(unique_holders(self._store, [name]))
        return any(job and job.state not in TERMINAL for job in jobs)

    def _limits(self, secret: Secret, write: Write) -> frozenset[str]:
        """The first process that needs the list stores it, so that all use the same."""
        hasher = KeyHasher(secret.value)
        name = hasher.hash("document", KIND)
        if name in self._stored or self._load(name):
            return self._stored[name]
        if name not in self._proposed:
            keys = (key for job in self._plain_jobs() for key in _concurrency_keys(job))
            self._proposed[name] = frozenset(hasher.hash("concurrency", key) for key in keys)
        with anew(self._timeout):
            write([new_document(KIND, name, msgspec.json.encode(self._proposed[name]))])
            # In the caller's transaction, the document is not visible yet.
            return self._stored[name] if self._load(name) else self._proposed[name]

    def _load(self, name: str) -> bool:
        for document in self._store.documents(KIND, [name]):
            self._stored[name] = msgspec.json.decode(document.data, type=frozenset[str])
        return name in self._stored

    def _plain_jobs(self) -> Iterator[Envelope]:
        cursors: list[str] = []
        while True:
            after = cursors[-1] if cursors else None
            with anew(self._timeout):
                page = self._store.find(JobFilter(states=MAY_RUN, after=after, limit=PAGE))
                if page:
                    cursors.append(page[-1].id)
                elif after is not None and self._store.get([after])[0] is None:
                    cursors.pop()  # paging stops at a job that was deleted meanwhile
                else:
                    return
            jobs = filter(None, (try_load(each.envelope) for each in page))
            yield from (job for job in jobs if job.codec != ENCRYPTED)


def _concurrency_keys(job: Envelope) -> list[str]:
    return [each.key for each in own_limits(job) if each.kind == "concurrency"]
