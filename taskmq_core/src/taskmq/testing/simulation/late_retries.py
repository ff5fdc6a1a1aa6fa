"""The end of a simulation: workflows are retried after every lifetime has passed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import msgspec

from taskmq.app import App
from taskmq.config import Config
from taskmq.errors import ConfigError, MessageError
from taskmq.jobs.envelope import Dependency, Envelope, Sealed, seal
from taskmq.states import JobState
from taskmq.transport.documents.workflow_plans import Plan
from taskmq.transport.revival import unmet
from taskmq.transport.storage import RECHECK_AFTER
from taskmq.workflow import WorkflowRun

from .job import Job
from .profile import QUEUES
from .workload import MAX_ENVELOPE_BYTES, RETENTIONS, WORKFLOW
from .world import World

__all__ = ["LateRetries"]

PIPELINE = "pipeline"
"""A workflow that no operator touches, so that it can always be retried."""
LONGER_THAN_LIFETIMES = 1.1 * max(RECHECK_AFTER, *RETENTIONS)
FAILURES = (JobState.FAILED, JobState.EXPIRED)


class LateRetries:
    """``drain`` runs the workers until every job has ended."""

    def __init__(self, world: World, drain: Callable[[], None]) -> None:
        self._world = world
        self._model = world.checker.model
        self._findings = world.checker.findings
        self._drain = drain
        self._store = world.handle("operator")

    def run(self) -> None:
        """Stop at the first violation. A store that cannot revive jobs is not examined."""
        if unmet(self._store, []) is None:
            return
        for stage in (self._fail_pipeline, self._wait, self._retry, self._empty_store):
            if not self._world.has_violation:
                stage()

    def _fail_pipeline(self) -> None:
        rng = self._world.rng
        ids, cancels = [f"p{number}" for number in range(rng.randint(2, 6))], rng.random() < 0.5
        jobs = [self._job(ids[place], ids[:place], cancels) for place in range(len(ids))]
        # If two jobs fail fast in one step, each store may choose their order.
        self._world.broken = set(rng.sample(ids, 1 if cancels else rng.randint(1, 2)))
        self._store.enqueue(jobs)
        self._drain()
        self._world.broken = set()

    def _job(self, job_id: str, earlier: list[str], cancels: bool) -> Sealed:
        rng, now = self._world.rng, self._world.clock.now()
        after = rng.sample(earlier, min(len(earlier), rng.randint(0, 2)))
        envelope = Envelope(
            v=1,
            id=job_id,
            task="plain",
            queue=rng.choice(QUEUES),
            args=msgspec.Raw(b"[0]"),
            eta=rng.choice((None, None, now + 3.0)),
            expires_at=rng.choice((None, now + 600.0)),
            store_result=rng.random() < 0.5,
            result_ttl=rng.choice(RETENTIONS),
            feeds=True,
            after=tuple(Dependency(each, 1, collect=True) for each in after),
            workflow=PIPELINE,
            fail_fast=cancels,
            enqueued_at=now,
        )
        return seal(envelope, limit=MAX_ENVELOPE_BYTES)

    def _wait(self) -> None:
        for _ in range(2):
            self._world.advance(LONGER_THAN_LIFETIMES)
            self._store.maintain()
        self._drain()

    def _retry(self) -> None:
        app = App(Config(), transport=self._store, clock=self._world.clock)
        retried = {PIPELINE: self._members(PIPELINE)}
        try:
            _run_of(app, PIPELINE).retry()
        except ConfigError as error:
            self._findings.add("retry", f"was refused: {error}")
        with suppress(ConfigError, MessageError):  # operators have revoked and deleted its jobs
            _run_of(app, WORKFLOW).retry()
            retried[WORKFLOW] = self._members(WORKFLOW)
        self._drain()
        for job in retried[PIPELINE]:
            if job.state is not JobState.SUCCEEDED:
                self._findings.add("retry", f"is {job.state} after the retry", job.id)
        others = retried.get(WORKFLOW, [])
        if not any(job.state in FAILURES for job in self._model.jobs.values()):
            for job in others:
                if job.state is not JobState.SUCCEEDED and not self._is_unneeded(job):
                    self._findings.add("retry", f"is {job.state} after the retry", job.id)

    def _is_unneeded(self, job: Job) -> bool:
        """Whether a job is, or waits for, an error handler that had no error to handle."""
        needs = (self._model.jobs.get(name) for name, edge in job.edges.items() if not edge.met)
        is_handler = job.state is JobState.SKIPPED and job.run_if == "failed"
        return is_handler or any(each and self._is_unneeded(each) for each in needs)

    def _empty_store(self) -> None:
        jobs = self._model.jobs
        self._store.bury([job.id for job in jobs.values() if job.state is JobState.FAILED])
        self._wait()
        for job in jobs.values():
            self._findings.add("retention", f"is still stored as {job.state}", job.id)

    def _members(self, workflow: str) -> list[Job]:
        return [job for job in self._model.jobs.values() if job.envelope.workflow == workflow]


def _run_of(app: App, workflow: str) -> WorkflowRun:
    return WorkflowRun(
        app, Plan(id=workflow, name=workflow, created_at=0, result="", size=0, nodes=())
    )
