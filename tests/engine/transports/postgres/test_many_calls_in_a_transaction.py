"""Many submits in one of the application's transactions do not pile up subtransactions."""

import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg
import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq.errors import IdempotencyConflict, QueueFull, UnknownDependency
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.limits import Capacity, Limit, Unique
from taskmq.testing import FakeClock
from taskmq.transports._sql_constants import CONSTANTS
from taskmq.transports.postgres import from_url

from .jobs import drain, ids_of, job, state_of

MOST = CONSTANTS["MAX_SUBTRANSACTIONS"]
CALLS = range(2 * MOST)
ORDERED = (Limit("concurrency", "one", 1, ordered=True),)
SUBTRANSACTIONS = "SELECT count(DISTINCT xmin::text) - 1 FROM taskmq.keys"


@pytest.fixture(scope="module")
def quiet_server(require_server):
    """Transaction ids are counted for the whole server, so no other session may use any."""
    require_server(services.Postgres.program)
    with services.Postgres({"autovacuum": "off"}) as server:
        yield server


@pytest.fixture
def postgres_url(quiet_server):
    return quiet_server.create_database(f"shop_{uuid.uuid4().hex}")


@pytest.fixture
def store(postgres_url):
    with closing(from_url(f"{postgres_url}?timeout=20", clock=FakeClock())) as store:
        store.database.prepare()
        yield store


@pytest.fixture
def begin(postgres_url):
    with ExitStack() as stack:
        yield lambda: stack.enter_context(closing(psycopg.connect(postgres_url)))


@pytest.fixture
def busy(store, begin):
    """A transaction that has had its share of subtransactions."""
    transaction = begin()
    for number in range(MOST):
        store.enqueue_within([job(key=f"first {number}", queue="other")], transaction)
    return transaction


def next_id(store):
    return store.database.call("SELECT txid_current()")[0][0]


@pytest.mark.parametrize(
    "batch",
    [
        lambda n: [job(key=f"k{n}")],
        lambda n: [job(unique=Unique(f"u{n}"))],
        lambda n: [job(key=f"k{n}", unique=Unique(f"u{n}"), limits=ORDERED)],
        lambda n: [job(Capacity(999), key=f"k{n}")],
        lambda n: [first := job(), job(after=(Dependency(first.envelope.id),))],
    ],
    ids=["key", "unique", "ordered", "capacity", "chain"],
)
def test_later_calls_use_no_transaction_id(store, busy, batch):
    before = next_id(store)
    stored = [each for n in CALLS for each in store.enqueue_within(batch(n), busy)]
    assert next_id(store) - before == 1
    busy.commit()
    assert sorted(ids_of(drain(store))) == sorted(ids_of(stored))


@pytest.mark.parametrize("debounce", [None, 5.0])
def test_later_calls_are_merged_and_keep_their_jobs_waiting(store, busy, debounce):
    def calls():
        return [job(unique=Unique(f"u{n}", debounce=debounce)) for n in CALLS]

    waiting = ids_of(store.enqueue(calls()))
    before = next_id(store)
    assert [store.enqueue_within([call], busy)[0].job_id for call in calls()] == waiting
    assert next_id(store) - before == 1
    assert drain(store) == []
    busy.commit()
    assert ids_of(drain(store)) == waiting


def test_beside_another_transaction_only_the_first_calls_keep_a_subtransaction(store, begin, busy):
    other = begin()
    for n in CALLS:
        store.enqueue_within([job(key=f"k{n}")], other)
    assert other.execute(SUBTRANSACTIONS).fetchone() == (MOST,)


def test_a_later_call_waits_for_a_key_and_learns_of_a_conflict(store, begin, busy):
    other, blocked = begin(), "SELECT count(*) FROM pg_locks WHERE NOT granted AND pid = %s"
    store.enqueue_within([job(key="k")], other)
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(store.enqueue_within, [job(key="k", task="other.task")], busy)
        wait_for(
            lambda: call.done() or other.execute(blocked, [busy.info.backend_pid]).fetchone()[0]
        )
        other.commit()
        assert isinstance(call.exception(PATIENCE), IdempotencyConflict)


@pytest.mark.parametrize("ending", ["commit", "rollback"])
def test_a_later_unique_call_whose_key_is_in_an_open_transaction_runs_once(
    store, begin, busy, ending
):
    other, first, second = begin(), job(unique=Unique("u")), job(unique=Unique("u"))
    store.enqueue_within([first], other)
    store.enqueue_within([second], busy)
    getattr(other, ending)()
    busy.commit()
    assert ids_of(drain(store)) == ids_of([first if ending == "commit" else second])
    assert state_of(store, second) == "SUCCEEDED"


@pytest.mark.parametrize(
    ("refused", "error"),
    [
        (lambda: job(key="first 0", task="other.task"), IdempotencyConflict),
        (lambda: job(Capacity(1)), QueueFull),
        (lambda: job(Capacity(1), unique=Unique("u")), QueueFull),
        (lambda: job(after=(Dependency("missing"),)), UnknownDependency),
    ],
)
def test_a_refused_batch_leaves_no_key_and_a_usable_transaction(store, busy, refused, error):
    with pytest.raises(error):
        store.enqueue_within([job(key="free"), refused()], busy)
    again = job(key="free", task="third.task")
    store.enqueue_within([again], busy)
    busy.commit()
    assert ids_of(drain(store)) == ids_of([again])
