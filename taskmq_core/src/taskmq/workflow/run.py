"""`WorkflowRun`: inspect and control a submitted workflow."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any

from taskmq.admin.control import author, note
from taskmq.admin.workflow_retry import plan_revival
from taskmq.app import App
from taskmq.base.durations import Duration
from taskmq.base.validation import nearest
from taskmq.client.capability_checks import check_workflow_pauses
from taskmq.client.results.chain_result import WorkflowHandle
from taskmq.client.results.result import Result
from taskmq.errors import ConfigError, UnknownWorkflow
from taskmq.jobs.ids import origin_of
from taskmq.records import JobFilter, JobRecord
from taskmq.states import JobState
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.workflow_plans import Plan, PlannedNode
from taskmq.transport.job_states import all_pages
from taskmq.transport.to_thread import in_thread

from .status import UNFINISHED, WorkflowStatus, has_jobs, jobs_of, status_of

__all__ = ["Plan", "PlannedNode", "WorkflowRun"]


class WorkflowRun(WorkflowHandle):
    """The handle of a workflow. All methods raise `TransportError`.

    >>> run = flow.submit()
    >>> run.get(timeout=60)
    >>> WorkflowRun.find(app, run.id).states()
    """

    def __init__(self, app: App, plan: Plan | str) -> None:
        """``plan`` may be the workflow's id. The plan is then read when it is first needed."""
        self.app = app
        self._id = plan if isinstance(plan, str) else plan.id
        if not isinstance(plan, str):
            self.plan = plan

    @cached_property
    def plan(self) -> Plan:
        return self.find(self.app, self.id).plan

    def _stored_form(self) -> tuple[App, str, None]:
        return self.app, self.id, None

    @classmethod
    def find(cls, app: App, workflow_id: str) -> WorkflowRun:
        """Raises `UnknownWorkflow` for an id that the store does not know."""
        plan = workflow_plans.load(app._runtime.job_store, workflow_id)
        if plan is None:
            raise UnknownWorkflow(
                f"workflow {workflow_id} is not in the store (never stored, or none of its jobs is "
                "left)"
            )
        return cls(app, plan)

    @classmethod
    async def afind(cls, app: App, workflow_id: str) -> WorkflowRun:
        """`find` for asyncio callers."""
        return await in_thread(cls.find, app, workflow_id)

    @property
    def id(self) -> str:
        return self._id

    @property
    def result(self) -> Result[Any]:
        """The handle of the job whose result is the workflow's."""
        return self.app.result(self.plan.result)

    def _awaited_ids(self) -> tuple[str, ...]:
        """For the option ``after``."""
        return self.plan.result, *self.plan.other_ends

    def get(self, timeout: Duration | None = None) -> Any:
        """Wait for the result; as `Result.get`."""
        return self.result.get(timeout)

    async def aget(self, timeout: Duration | None = None) -> Any:
        """`get` for asyncio callers."""
        result = self.result if "plan" in vars(self) else await in_thread(lambda: self.result)
        return await result.aget(timeout)

    def jobs(self) -> list[JobRecord]:
        """All stored jobs of the workflow, including those added at run time, in store order."""
        return list(all_pages(self.app._runtime.job_store, JobFilter(workflow=self.id)))

    def status(self) -> WorkflowStatus:
        """Each node's state, attempts and times, the progress and the critical path. Reads every
        job once, in pages of 1,000."""
        return status_of(self.app._runtime.job_store, self.plan, self.app._runtime.clock.now())

    def states(self) -> dict[str, JobState]:
        """The state of each node, by its name; UNKNOWN for one that is past its retention."""
        known = {job.id: job.state for job in jobs_of(self.app._runtime.job_store, self.id)}
        return {node.name: known.get(node.id, JobState.UNKNOWN) for node in self.plan.nodes}

    def is_finished(self) -> bool:
        """Whether all of the workflow's jobs have ended."""
        return not has_jobs(self.app._runtime.job_store, self.id, UNFINISHED)

    def pause(self, *, reason: str = "", by: str | None = None) -> bool:
        """Stop starting the workflow's jobs until `resume`. Return false if it is already paused or
        no longer stored.

        The pause covers nested workflows and jobs added at run time. Running jobs continue, and
        jobs still expire. A prefetched job may start within half a second; after that it is
        released without counting an attempt. Raises `ConfigError` if the store lacks
        `Capabilities.workflow_pauses`.

        >>> run.pause(reason="wrong prices")
        True
        """
        runtime = self.app._runtime
        check_workflow_pauses(runtime.store_name, runtime.job_store.capabilities)
        reason = note("reason", reason)
        return runtime.job_store.pause_workflow(self.id, by=author(by), reason=reason)

    def resume(self) -> bool:
        """Resume the workflow; its jobs keep their queue positions. Return false if it was not
        paused."""
        runtime = self.app._runtime
        check_workflow_pauses(runtime.store_name, runtime.job_store.capabilities)
        return runtime.job_store.resume_workflow(self.id)

    def cancel(self, *, terminate: bool = False, by: str | None = None) -> int:
        """Revoke all unfinished jobs. Return the count."""
        return self.app.revoke(workflow=self.id, terminate=terminate, by=by)

    def revoke(self, *, terminate: bool = False, by: str | None = None) -> int:
        """`cancel`, under the name that the other handles use."""
        return self.cancel(terminate=terminate, by=by)

    def retry(self, nodes: Sequence[str] = ()) -> int:
        """Finish a workflow that has failed. Return the number of failed and expired jobs.

        These run again, without an ``expires`` that has passed, and so do the jobs that were
        skipped or cancelled because of them. ``nodes`` restricts this to the named nodes and the
        jobs they added. Raises `ConfigError`, and changes nothing, for an unknown name, and if the
        workflow cannot finish: somebody has revoked or deleted a job that it needs.
        """
        names = {node.name: node.id for node in self.plan.nodes}
        for name in nodes:
            if name not in names:
                raise ConfigError(
                    f"workflow {self.plan.name!r} has no node {name!r}{nearest(name, names)}"
                )
        wanted = {names[name] for name in nodes}
        revival = plan_revival(
            self.app._runtime.job_store,
            self.id,
            lambda job: not nodes or origin_of(job.id) in wanted,
        )
        if revival.obstacle and not nodes:
            raise ConfigError(
                f"workflow {self.id} cannot finish: {revival.obstacle}. Nothing was changed. To "
                "run only its failed nodes again, name them or replay their dead letters"
            )
        return self.app.dead_letters._retry(revival)

    async def ajobs(self) -> list[JobRecord]:
        """`jobs` for asyncio callers."""
        return await in_thread(self.jobs)

    async def astatus(self) -> WorkflowStatus:
        """`status` for asyncio callers."""
        return await in_thread(self.status)

    async def astates(self) -> dict[str, JobState]:
        """`states` for asyncio callers."""
        return await in_thread(self.states)

    async def ais_finished(self) -> bool:
        """`is_finished` for asyncio callers."""
        return await in_thread(self.is_finished)

    async def apause(self, *, reason: str = "", by: str | None = None) -> bool:
        """`pause` for asyncio callers."""
        return await in_thread(self.pause, reason=reason, by=by)

    async def aresume(self) -> bool:
        """`resume` for asyncio callers."""
        return await in_thread(self.resume)

    async def acancel(self, *, terminate: bool = False, by: str | None = None) -> int:
        """`cancel` for asyncio callers."""
        return await in_thread(self.cancel, terminate=terminate, by=by)

    async def arevoke(self, *, terminate: bool = False, by: str | None = None) -> int:
        """`revoke` for asyncio callers."""
        return await in_thread(self.revoke, terminate=terminate, by=by)

    async def aretry(self, nodes: Sequence[str] = ()) -> int:
        """`retry` for asyncio callers."""
        return await in_thread(self.retry, nodes)
