"""The async methods of the handles of jobs, groups and workflows."""

import asyncio
import inspect

import pytest

from taskmq import App, Config, JobState, Result
from taskmq.testing import worker_for
from taskmq.workflow import GroupResult, WorkflowRun, chain, group

pytestmark = pytest.mark.unit

WITHOUT_STORE_CALLS = {"plan", "id", "result", "with_timeouts"}
RETURN_ASYNC_ITERATORS = {"aoutput"}
COVERED_BY = {"wait": "await_finished", "wait_for_record": "aget", "value_of": "aget"}


@pytest.fixture
def app():
    return App(Config(transport="memory://"))


@pytest.fixture
def invert(app):
    return app.task(name="invert")(lambda number: 1 / number)


def drain(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


@pytest.mark.parametrize("handle", [Result, GroupResult, WorkflowRun])
def test_each_call_to_the_store_has_an_async_twin(handle):
    members = {name: getattr(handle, name) for name in vars(handle) if not name.startswith("_")}
    twins = {name for name, each in members.items() if inspect.iscoroutinefunction(each)}
    twins |= members.keys() & RETURN_ASYNC_ITERATORS
    calls = {name for name, each in members.items() if not inspect.ismemberdescriptor(each)}
    blocking = calls - twins - WITHOUT_STORE_CALLS
    assert {COVERED_BY.get(name, f"a{name}") for name in blocking} <= twins


def test_a_job_is_controlled_and_read(app, invert):
    async def main():
        late, revoked = invert.options(eta="1h").delay(1), invert.delay(1)
        assert (await late.aready(), (await late.asteps()).steps) == (False, late.steps.steps)
        assert await late.arun_now()
        assert await revoked.arevoke(by="ann")
        assert not await revoked.arevoke()
        assert (await revoked.arecord()).revoked_by == "ann"
        await asyncio.to_thread(drain, app)
        assert (await late.asuccessful(), await late.afailed()) == (True, False)
        assert await late.aforget()
        assert await late.astate() is JobState.UNKNOWN

    asyncio.run(main())


def test_revoking_a_chain_or_a_group_stops_all_its_steps(app, invert):
    async def main():
        assert await chain(invert.call(1), invert.partial()).submit().arevoke()
        assert await group(invert.call(1), invert.call(2)).submit().arevoke() == 3

    asyncio.run(main())
    assert [job.state for job in app.jobs(task=invert)] == [JobState.REVOKED] * 4


def test_a_group_and_its_workflow_are_controlled_and_read(app, invert):
    async def main():
        members = group(invert.call(1), invert.call(0)).submit()
        run = await WorkflowRun.afind(app, members.id)
        assert await run.apause(reason="prices")
        assert (await run.astatus()).paused
        assert (await members.aready(), await run.ais_finished()) == (False, False)
        assert await run.aresume()
        await asyncio.to_thread(drain, app)
        assert (await members.asuccessful(), await members.afailed()) == (False, True)
        assert (await members.acompleted_count(), len(await run.ajobs())) == (1, 3)
        assert await run.aretry(["invert 2"]) == 1
        assert (await run.acancel(), await run.arevoke()) == (2, 0)
        assert (await run.astates())["invert 2"] is JobState.REVOKED

    asyncio.run(main())
