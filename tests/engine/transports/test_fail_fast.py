"""No member of a fail-fast workflow starts after the failure, although it is revoked in slices."""

from collections import Counter
from contextlib import closing

import pytest
from tests.engine.transports.redis.redis_tools import job, wanted

from taskmq.errors import TransportUnavailable
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.limits import Limit
from taskmq.plugins import open_transport
from taskmq.records import Failure, JobFilter
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter, Nack
from taskmq.transports.redis import slices
from taskmq.transports.redis.watch import cascades as watch_cascades
from taskmq.transports.sqlite import cascades as sqlite_cascades

pytestmark = pytest.mark.integration

SIZE = 2300
"""More jobs than Lua or PostgreSQL revoke at once. The other stores get such a limit below."""
LIMITS = (
    "sqlite.cascades.SLICE",
    "sqlite.dependencies.MAX_CASCADE",
    "redis.watch.cascades.CASCADE_SLICE",
    "redis.watch.working_set.CASCADE_SLICE",
)
SLICE_STEPS = (
    (slices, "_apply_one"),
    (watch_cascades, "_apply_slice"),
    (sqlite_cascades, "_revoke"),
)
BOTH_QUEUES = {"q": 1, "other": 1}


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture(params=["memory", "sqlite", "postgres", "redis", "redis_without_lua"])
def store(request, tmp_path, monkeypatch, clock):
    for name in LIMITS:
        monkeypatch.setattr(f"taskmq.transports.{name}", 1000)
    local = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/db"}
    url = local.get(request.param) or request.getfixturevalue(f"{request.param}_url")
    with closing(open_transport(url, clock=clock)) as opened:
        yield opened


def member(name, **fields):
    return job(id=name, workflow="w", **fields)


def start_workflow(store, *more, **fields):
    """Returns the settlement that fails it."""
    others = [member(f"member-{number}", **fields) for number in range(SIZE)]
    store.enqueue([member("first", fail_fast=True), *others, *more])
    return DeadLetter(*store.reserve(wanted()), "error", Failure(type="ValueError"))


def die_after(count, monkeypatch):
    """Let this many slices be applied, and no more until ``monkeypatch`` is undone."""
    calls = []

    def limited(apply):
        def call(*arguments):
            calls.append(None)
            if len(calls) > count:
                raise TransportUnavailable("gone")
            return apply(*arguments)

        return call

    for module, name in SLICE_STEPS:
        monkeypatch.setattr(module, name, limited(getattr(module, name)))


def drain(store, clock):
    """Reserve like a worker, until the store has nothing that is due. Returns the deliveries."""
    deliveries = []
    for _ in range(SIZE):
        answer = store.exchange((), wanted(500, queues=BOTH_QUEUES))
        deliveries += answer.deliveries
        is_due = answer.next_due_at is not None and answer.next_due_at <= clock.now()
        if not answer.deliveries and not is_due:
            return deliveries
    raise AssertionError("the store always has work that is due")


def ids_of(deliveries):
    return sorted(each.job_id for each in deliveries)


def states(store):
    return Counter(each.state.name for each in store.find(JobFilter(workflow="w", limit=2 * SIZE)))


def test_the_exchange_that_reports_the_failure_reserves_no_member(store, clock):
    failure = start_workflow(store)
    store.enqueue([job(id="plain")])
    deliveries = store.exchange([failure], wanted(5)).deliveries
    assert ids_of([*deliveries, *drain(store, clock)]) == ["plain"]
    assert states(store) == {"FAILED": 1, "REVOKED": SIZE}


@pytest.mark.parametrize("applied", [0, 1])
def test_no_member_starts_after_a_kill_between_slices(store, clock, monkeypatch, applied):
    cleanup = member("cleanup", after=(Dependency(f"member-{SIZE - 1}"),), run_if="finished")
    failure = start_workflow(store, cleanup)
    store.enqueue([job(id="plain"), job(id="stranger", workflow="another")])
    with monkeypatch.context() as patch:
        die_after(applied, patch)
        store.settle([failure])
        assert not store.reserve(wanted(jobs=(f"member-{SIZE - 2}",)))
        assert ids_of(drain(store, clock)) == ["cleanup", "plain", "stranger"]
    store.maintain()
    assert states(store) == {"FAILED": 1, "REVOKED": SIZE, "RUNNING": 1}


@pytest.mark.parametrize("was_paused", [False, True])
def test_no_member_starts_when_the_failed_workflow_is_resumed(store, clock, was_paused):
    if not store.capabilities.workflow_pauses:
        pytest.skip("this store cannot pause workflows")
    failure = start_workflow(store)
    if was_paused:
        store.pause_workflow("w", by="operator")
    store.exchange([failure], wanted(queues={"other": 1}))  # PostgreSQL leaves slices to later ones
    store.resume_workflow("w")
    assert drain(store, clock) == []


def test_a_running_member_is_not_delivered_again(store, clock, monkeypatch):
    failure = start_workflow(store, member("running", queue="other"))
    (running,) = store.reserve(wanted(queues={"other": 1}))
    die_after(0, monkeypatch)
    store.settle([failure])
    store.settle([Nack(running)])
    clock.advance(1)
    assert drain(store, clock) == []


def test_revoked_members_pass_their_place_in_a_limit_on(store, clock, monkeypatch):
    if not store.capabilities.limits:
        pytest.skip("this store has no limits")
    limits = (Limit("concurrency", "shared", 50),)
    failure = start_workflow(store, limits=limits)
    store.enqueue([job(id="limited", limits=limits)])
    die_after(0, monkeypatch)
    store.settle([failure])
    assert ids_of(drain(store, clock)) == ["limited"]


@pytest.mark.parametrize("is_reserved_early", [True, False])
def test_jobs_that_a_failure_handler_adds_run(store, clock, monkeypatch, is_reserved_early):
    handler = member("handler", queue="other", after=(Dependency("first"),), run_if="failed")
    failure = start_workflow(store, handler)
    with monkeypatch.context() as patch:
        die_after(0, patch)
        store.settle([failure])
        (delivery,) = drain(store, clock)
        clock.advance(1)
        added = [member("undo", fail_fast=True), member("report", eta=clock.now() + 30)]
        store.settle([Ack(delivery, None, added)])
        deliveries = drain(store, clock) if is_reserved_early else []
    store.maintain()
    (undo,) = deliveries or drain(store, clock)
    assert undo.job_id == "undo"
    assert states(store) == Counter(FAILED=1, REVOKED=SIZE, SUCCEEDED=1, RUNNING=1, QUEUED=1)
    store.settle([DeadLetter(undo, "error", Failure(type="ValueError"))])
    store.maintain()
    assert states(store) == {"FAILED": 2, "REVOKED": SIZE + 1, "SUCCEEDED": 1}


def test_an_expiry_that_the_sweep_has_left_over_stops_its_workflow(store, clock):
    expiry = clock.now() + 1
    store.enqueue([job(expires_at=expiry) for _ in range(1000)])
    store.enqueue([member("first", fail_fast=True, expires_at=expiry + 1), member("second")])
    clock.advance(3)
    assert drain(store, clock) == []
    assert states(store) == {"EXPIRED": 1, "REVOKED": 1}
