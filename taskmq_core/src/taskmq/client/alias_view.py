"""A view of the store that accepts aliases as job ids, for result handles."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.records import JobRecord
from taskmq.transport.documents.aliases import jobs_of
from taskmq.transport.wrappers import ForwardingTransport

__all__ = ["StoreWithAliases"]


class StoreWithAliases(ForwardingTransport):
    """A `taskmq.transport.Transport` whose `get` and `revoke` also accept aliases."""

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        found = dict(zip(job_ids, self.inner.get(job_ids), strict=True))
        if jobs := jobs_of(self.inner, [job_id for job_id in found if found[job_id] is None]):
            found |= zip(jobs, self.inner.get(list(jobs.values())), strict=True)
        return [found[job_id] for job_id in job_ids]

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        answers = self.inner.revoke(job_ids, terminate=terminate, by=by)
        pairs = list(zip(job_ids, answers, strict=True))
        jobs = jobs_of(self.inner, [job_id for job_id, is_done in pairs if not is_done])
        if not jobs:
            return answers
        again = self.inner.revoke(list(jobs.values()), terminate=terminate, by=by)
        by_alias = dict(zip(jobs, again, strict=True))
        return [by_alias.get(job_id, is_done) for job_id, is_done in pairs]
