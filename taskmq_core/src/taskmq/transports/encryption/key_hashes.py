"""Replace the keys of a job with keyed hashes."""

from __future__ import annotations

import hmac
from collections.abc import Container
from dataclasses import dataclass

from msgspec.structs import replace

from taskmq.jobs.envelope import Envelope, fingerprint
from taskmq.jobs.limits import KEY_PREFIX, Limit, entry_name

__all__ = ["KeyHasher", "own_limits"]


@dataclass(frozen=True, repr=False)
class KeyHasher:
    """HMAC-SHA256, apart from the keys that are still in use from before encryption."""

    secret: bytes
    plain_entries: Container[str] = ()
    """Idempotency keys, and the entry names of unique keys."""
    plain_limits: Container[str] = ()
    """The hashes of concurrency keys."""

    def hash(self, purpose: str, text: str) -> str:
        message = f"{purpose}\0{text}".encode(errors="surrogatepass")
        return hmac.digest(self.secret, message, "sha256")[:16].hex()

    def idempotency_key(self, key: str) -> str:
        return key if key in self.plain_entries else self.hash("key", key)

    def unique_entry(self, name: str) -> str:
        """The stored form of an `entry_name`."""
        if name in self.plain_entries:
            return name
        task_length, _, rest = name.removeprefix(KEY_PREFIX).partition(":")
        key = rest[int(task_length) :].partition(":")[2]
        return name.removesuffix(key) + self.hash("unique", key)

    def apply(self, job: Envelope) -> Envelope:
        """The envelope with the keys that its store gets."""
        key, unique, fair, mark = job.key, job.unique, job.fair, None
        if key is not None:
            mark = fingerprint(job).hex()
            if key not in self.plain_entries:
                key, mark = self.idempotency_key(key), self.hash("fingerprint", mark + key)
        if unique is not None and entry_name(job.task, unique) not in self.plain_entries:
            unique = replace(unique, key=self.hash("unique", unique.key))
        own = own_limits(job)
        return replace(
            job,
            key=key,
            fingerprint=mark,
            unique=unique,
            limits=tuple(self._limit(each) if each in own else each for each in job.limits),
            fair=fair and replace(fair, key=self.hash("fair", fair.key)),
        )

    def _limit(self, limit: Limit) -> Limit:
        hashed = self.hash(limit.kind, limit.key)
        return limit if hashed in self.plain_limits else replace(limit, key=hashed)


def own_limits(job: Envelope) -> list[Limit]:
    """The limits whose keys are more than the name of the job's task or queue."""
    shared = f"task:{job.task}", f"queue:{job.queue}"
    return [each for each in job.limits if each.key not in shared]
