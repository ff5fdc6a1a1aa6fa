"""A failure passes through a large workflow in several short steps, whoever finishes it."""

from collections import Counter
from contextlib import closing

import pytest
from tests.engine.transports.redis.redis_tools import job, wanted

from taskmq.errors import TransportUnavailable
from taskmq.jobs.envelope import Dependency
from taskmq.plugins import open_transport
from taskmq.records import Failure, JobFilter
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter
from taskmq.transports.redis import slices
from taskmq.transports.redis.watch import cascades as watch_cascades
from taskmq.transports.sqlite import cascades as sqlite_cascades

pytestmark = pytest.mark.integration

SIZE = 2100
"""More dependents than one script updates. The other stores get such a limit below."""
LIMITS = (
    "sqlite.cascades.SLICE",
    "sqlite.dependencies.MAX_CASCADE",
    "redis.watch.cascades.CASCADE_SLICE",
    "redis.watch.transport.CASCADE_SLICE",
    "redis.watch.working_set.CASCADE_SLICE",
)


@pytest.fixture(params=["sqlite", "redis", "redis_without_lua"])
def store(request, tmp_path, monkeypatch):
    for name in LIMITS:
        monkeypatch.setattr(f"taskmq.transports.{name}", 1000)
    is_file = request.param == "sqlite"
    url = f"sqlite:///{tmp_path}/db" if is_file else request.getfixturevalue(f"{request.param}_url")
    with closing(open_transport(url, clock=FakeClock())) as opened:
        yield opened
        if is_file:
            assert opened.documents("cascade") + opened.documents("cascade.workflow") == []
        else:
            assert opened._server.call("KEYS", opened._server.name("*cascade*")) == []


def step(name, *after, **fields):
    return job(id=name, workflow="w", after=tuple(map(Dependency, after)), **fields)


def fan_out(**fields):
    parts = [step(f"part-{number}", "first") for number in range(SIZE)]
    return [step("first", **fields), *parts, step("cleanup", f"part-{SIZE - 1}", run_if="failed")]


def fail_first(store):
    store.settle([DeadLetter(*store.reserve(wanted()), "error", Failure(type="ValueError"))])


def states(store):
    return Counter(each.state.name for each in store.find(JobFilter(limit=10 * SIZE)))


def die_after_one_slice(monkeypatch):
    calls = []

    def limited(apply):
        def call(*arguments):
            calls.append(None)
            if len(calls) == 2:
                raise TransportUnavailable("gone")
            return apply(*arguments)

        return call

    monkeypatch.setattr(slices, "_apply_one", limited(slices._apply_one))
    monkeypatch.setattr(watch_cascades, "_apply_slice", limited(watch_cascades._apply_slice))
    monkeypatch.setattr(sqlite_cascades, "_skip", limited(sqlite_cascades._skip))


@pytest.mark.parametrize(
    ("end", "first"),
    [
        (fail_first, {"FAILED": 1}),
        (lambda store: store.revoke(["first"]), {"REVOKED": 1}),
        (lambda store: store.purge("q"), {}),
    ],
)
def test_every_dependent_is_updated_when_the_call_returns(store, end, first):
    store.enqueue(fan_out())
    end(store)
    assert states(store) == {**first, "SKIPPED": SIZE, "QUEUED": 1}


def test_maintenance_finishes_a_cascade_whose_cause_was_deleted(store, monkeypatch):
    store.enqueue(fan_out())
    die_after_one_slice(monkeypatch)
    fail_first(store)
    assert states(store)["SKIPPED"] == 1000
    store.bury(["first"])
    store.maintain()
    assert states(store) == {"SKIPPED": SIZE, "QUEUED": 1}


def test_a_replay_ends_an_unfinished_cascade(store, monkeypatch):
    store.enqueue(fan_out(fail_fast=True))
    die_after_one_slice(monkeypatch)
    fail_first(store)
    store.replay(["first"], {})
    assert states(store) == {"QUEUED": 1, "WAITING": SIZE + 1}
    store.settle([Ack(*store.reserve(wanted()))])
    store.forget(["first"])
    store.maintain()
    assert states(store) == {"QUEUED": SIZE, "WAITING": 1}


def test_failing_fast_skips_a_long_chain_and_then_revokes_the_rest(store, monkeypatch):
    length = 2 * SIZE
    chain = [step(f"link-{number + 1}", f"link-{number}") for number in range(length)]
    others = [step(f"other-{number}") for number in range(1100)]
    store.enqueue([step("link-0", fail_fast=True), *chain, *others])
    die_after_one_slice(monkeypatch)
    fail_first(store)
    (depth,) = store.stats()
    assert (depth.ready, 0 < depth.waiting < length) == (1100, True)
    store.forget(["link-1", "link-1000"])
    store.maintain()
    assert states(store) == {"FAILED": 1, "SKIPPED": length - 2, "REVOKED": 1100}


def test_many_jobs_that_are_revoked_in_one_call_all_become_revoked(store):
    ids = [each.job_id for each in store.enqueue(fan_out())][:-1]
    assert store.revoke([*ids, "unknown", "first"]) == [*[True] * len(ids), False, True]
    assert states(store) == {"REVOKED": SIZE + 1, "QUEUED": 1}
