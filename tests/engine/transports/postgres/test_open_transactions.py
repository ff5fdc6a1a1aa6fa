"""An application's open transaction delays only the calls with its own key.

The transactions stay open in the test's own thread, so a call that waited for one would time out.
"""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg
import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq.codec import Payload
from taskmq.errors import IdempotencyConflict, QueueFull, TransportUnavailable
from taskmq.jobs.documents import job_kind
from taskmq.jobs.envelope import Dependency, load
from taskmq.jobs.limits import Capacity, Fair, Limit, Unique
from taskmq.records import Failure, JobFilter
from taskmq.states import TERMINAL
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter, Defer, RetryLater
from taskmq.transports.postgres import from_url

from .jobs import drain, ids_of, job, state_of, wanted
from .lock_timeouts import hasten_lock_timeouts

ONE_AT_A_TIME = (Limit("concurrency", "one", 1),)
RESULT = Payload("json", b"7")
FAILURE = Failure(type="Error", message="")
WAITING = """
SELECT count(*) FROM pg_stat_activity
WHERE datname = current_database() AND wait_event_type = 'Lock'
"""


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def store(postgres_url, clock):
    with closing(from_url(f"{postgres_url}?timeout=20", clock=clock)) as store:
        store.database.prepare()
        yield store


@pytest.fixture
def begin(postgres_url):
    with ExitStack() as stack:
        yield lambda **how: stack.enter_context(closing(psycopg.connect(postgres_url, **how)))


def await_a_waiter(store):
    wait_for(lambda: store.database.call(WAITING) != [(0,)])


def test_calls_that_wait_for_a_key_block_neither_workers_nor_connections(
    postgres_url, store, begin, clock
):
    store.enqueue([job(limits=ONE_AT_A_TIME, eta=clock.now() + 999)])  # the lock is exclusive now
    transaction = begin()
    (first,) = store.enqueue_within([job(key="k")], transaction)
    small = from_url(f"{postgres_url}?connections=1&timeout=60", clock=clock)
    with closing(small), ThreadPoolExecutor(3) as threads:
        repeats = [threads.submit(small.enqueue, [job(key="k")]) for _ in range(3)]
        await_a_waiter(store)
        for _ in range(5):
            other = small.enqueue([job(key=job().envelope.id)])
            assert ids_of(drain(small)) == ids_of(other)
        transaction.commit()
        assert [ids_of(each.result(PATIENCE)) for each in repeats] == [[first.job_id]] * 3


def test_a_lock_timeout_names_the_key_and_the_transaction(
    postgres_url, store, begin, clock, monkeypatch
):
    hasten_lock_timeouts(monkeypatch)
    transaction = begin(application_name="shop")
    store.enqueue_within([job(key="order:1")], transaction)
    said = (
        rf"for the key 'order:1', .* process {transaction.info.backend_pid} of 'shop', "
        "idle in transaction"
    )
    with closing(from_url(f"{postgres_url}?timeout={PATIENCE}", clock=clock)) as hasty:
        hasty.database.prepare()
        with pytest.raises(TransportUnavailable, match=said):
            hasty.enqueue([job(key="order:1")])


@pytest.mark.parametrize("first_ends", ["commit", "rollback"])
def test_unique_keys_in_opposite_orders_run_once_each(store, begin, first_ends):
    one, two = begin(), begin()
    calls = []
    for transaction, key in [(one, "a"), (two, "b"), (one, "b"), (two, "a")]:
        (answer,) = store.enqueue_within([job(unique=Unique(key))], transaction)
        calls.append((transaction, answer.job_id))
    getattr(one, first_ends)()
    two.commit()
    ran = drain(store, result=RESULT)
    assert sorted(load(each.envelope).unique.key for each in ran) == ["a", "b"]
    committed = [job_id for by, job_id in calls if by is two or first_ends == "commit"]
    assert [record.result for record in store.get(committed)] == [RESULT] * len(committed)


def test_a_deferred_call_waits_for_the_holder_of_its_key_and_others_run(store, begin, clock):
    holder, other = begin(), begin()
    store.enqueue_within([job(unique=Unique("a"))], holder)
    late = job(unique=Unique("a"))
    store.enqueue_within([late], other)
    other.commit()
    plain = store.enqueue([job()])
    assert ids_of(drain(store)) == ids_of(plain)
    holder.rollback()
    clock.advance(store.exchange((), wanted()).next_due_at - clock.now() + 0.001)
    assert ids_of(drain(store)) == ids_of([late])


def test_a_call_that_commits_after_the_other_job_has_started_runs_too(store, begin):
    one, two = begin(), begin()
    first, second = job(unique=Unique("a")), job(unique=Unique("a"))
    store.enqueue_within([first], one)
    store.enqueue_within([second], two)
    one.commit()
    assert ids_of(store.reserve(wanted())) == ids_of([first])
    two.commit()
    assert ids_of(store.reserve(wanted())) == ids_of([second])


def test_many_blocked_calls_are_set_aside_and_delay_no_other(store, begin, clock):
    keys = [str(n) for n in range(150)]
    holder, short, other = begin(), begin(), begin()
    held = store.enqueue_within([job(unique=Unique(key)) for key in keys], holder)
    late = store.enqueue_within([job(unique=Unique(key)) for key in keys], other)
    other.commit()

    def work():
        clock.advance(0.3)
        return [job_id for _ in range(10) for job_id in ids_of(drain(store, result=RESULT))]

    for _ in range(2):
        assert work() == []
        assert len(store.documents("taskmq:deferred")) == 1
    brief = store.enqueue_within([job(unique=Unique("brief"))], short)
    late += store.enqueue([job(unique=Unique("brief"))])  # it does not wait either
    assert work() == []
    short.commit()
    assert work() == ids_of(brief)
    holder.commit()
    assert work() == ids_of(held)
    assert {record.result for record in store.get(ids_of(late))} == {RESULT}


def test_a_call_whose_key_changes_hands_does_not_wait_for_an_unrelated_transaction(
    store, begin, clock
):
    store.enqueue_within([job(queue="other")], begin())
    first, second = begin(), begin()
    store.enqueue_within([job(unique=Unique("a"))], first)
    call = store.enqueue([job(unique=Unique("a"))])
    assert drain(store) == []
    first.rollback()
    store.enqueue_within([job(unique=Unique("a"))], second)
    clock.advance(0.3)
    assert drain(store) == []
    second.rollback()
    clock.advance(0.3)
    assert ids_of(drain(store)) == ids_of(call)


@pytest.mark.parametrize("was_blocked", [False, True])
def test_a_deferred_call_follows_a_job_that_has_started_and_retries(
    store, begin, clock, was_blocked
):
    transaction = begin()
    (first,) = store.enqueue_within([job(unique=Unique("a"))], transaction)
    store.enqueue([job(unique=Unique("a"))])
    if was_blocked:
        assert drain(store) == []
    transaction.commit()
    clock.advance(0.001)
    (delivery,) = store.reserve(wanted())
    store.settle([RetryLater(delivery, 5.0, FAILURE)])
    clock.advance(1)
    assert drain(store) == []
    clock.advance(5)
    assert ids_of(drain(store)) == [first.job_id]


def test_a_deferred_call_does_not_follow_a_job_that_only_resumes(store, begin, clock):
    (old,) = store.enqueue([job(unique=Unique("a"))])
    store.settle([Defer(*store.reserve(wanted()), 5.0, suspends=True)])
    transaction = begin()
    store.enqueue_within([job(unique=Unique("a"))], transaction)
    (call,) = store.enqueue([job(unique=Unique("a"))])
    clock.advance(6)
    assert ids_of(store.reserve(wanted())) == [old.job_id]
    transaction.rollback()
    clock.advance(1)
    assert ids_of(drain(store) + drain(store)) == [call.job_id]


def test_signals_for_a_deferred_call_reach_the_job_that_it_follows(store, begin):
    transaction = begin()
    (first,) = store.enqueue_within([job(unique=Unique("a"), eta=4e9)], transaction)
    (call,) = store.enqueue([job(unique=Unique("a"), eta=4e9)])
    assert store.wake(call.job_id, {"early": b"1"})
    transaction.commit()
    assert drain(store) == []
    assert store.wake(call.job_id, {"late": b"2"}, any_delay=True)
    assert [each.name for each in store.documents(job_kind(first.job_id))] == ["early", "late"]
    assert ids_of(store.reserve(wanted())) == [first.job_id]


@pytest.mark.parametrize("fields", [{"key": "k"}, {"unique": Unique("k")}], ids=["key", "unique"])
def test_a_settlement_that_adds_a_job_does_not_wait_for_its_key(store, begin, clock, fields):
    transaction = begin()
    first = store.enqueue_within([job(**fields)], transaction)
    store.enqueue([job()])
    (held,) = store.reserve(wanted())
    added = job(**fields)
    assert store.exchange([Ack(held, spawn=[added])], wanted()).deliveries == []
    transaction.commit()
    assert ids_of(drain(store)) == ids_of(first)
    assert state_of(store, added) == "SUCCEEDED"


def test_a_unique_call_succeeds_at_repeatable_read_after_its_key_has_changed(store, begin):
    transaction = begin()
    transaction.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
    store.enqueue([job(unique=Unique("a"))])
    drain(store)
    stored = store.enqueue_within([job(unique=Unique("a"))], transaction)
    transaction.commit()
    assert ids_of(drain(store)) == ids_of(stored)


def test_a_revocation_waits_only_for_the_job_that_a_transaction_has_debounced(store, begin):
    jobs = [job(unique=Unique(key, debounce=True), eta=4e9) for key in "ab"]
    store.enqueue(jobs)
    transaction = begin()
    store.enqueue_within([job(unique=Unique("a", debounce=True), eta=4e9)], transaction)
    with ThreadPoolExecutor(1) as threads:
        revoked = threads.submit(store.revoke, ids_of(jobs))
        try:
            wait_for(lambda: state_of(store, jobs[1]) == "REVOKED")
        finally:
            transaction.commit()
        assert revoked.result(PATIENCE) == [True, True]


def test_an_older_deferred_call_does_not_run_after_the_last_one(store, begin, clock):
    def call(version):
        clock.advance(1)
        return job(unique=Unique("a", debounce=True), eta=clock.now() + 1, headers={"v": version})

    transaction = begin()
    store.enqueue_within([call("1")], transaction)
    store.enqueue([call("2")])
    store.enqueue_within([call("3")], transaction)
    clock.advance(5)
    assert drain(store) == []
    transaction.commit()
    assert [load(each.envelope).headers["v"] for each in drain(store)] == ["3"]
    clock.advance(5)
    assert drain(store) == []


@pytest.mark.parametrize("max_wait", [None, 4])
@pytest.mark.parametrize("has_later_call", [False, True])
def test_the_last_debounced_call_wins_although_it_was_deferred(
    store, begin, clock, has_later_call, max_wait
):
    def call(version):
        clock.advance(1)
        unique = Unique("a", debounce=True, deadline=max_wait and clock.now() + max_wait)
        return job(unique=unique, eta=clock.now() + 10, headers={"v": version})

    one, two = begin(), begin()
    store.enqueue_within([call("1")], one)
    store.enqueue_within([call("2")], two)
    one.commit()
    two.commit()
    if has_later_call:
        store.enqueue([call("3")])
    assert drain(store) == []
    clock.advance(10)
    assert [load(each.envelope).headers["v"] for each in drain(store)] == ["23"[has_later_call]]


@pytest.mark.parametrize("task", ["demo.task", "another.task"])
def test_idempotency_keys_in_opposite_orders_both_commit(store, begin, task):
    one, two = begin(options="-c deadlock_timeout=60s"), begin(options="-c deadlock_timeout=10ms")
    store.enqueue_within([job(key="a")], one)
    store.enqueue_within([job(key="b")], two)
    repeated = job(key="a", task=task)
    with ThreadPoolExecutor(1) as threads:
        blocked = threads.submit(store.enqueue_within, [job(key="b")], one)
        await_a_waiter(store)
        store.enqueue_within([repeated], two)
        two.commit()
        assert not blocked.result(PATIENCE)[0].created
    one.commit()
    assert sorted(load(each.envelope).key for each in drain(store)) == ["a", "b"]
    (record,) = store.get(ids_of([repeated]))
    assert record.dead_reason == (None if task == "demo.task" else "key_conflict")
    assert record.state in TERMINAL


@pytest.mark.parametrize("is_first", [True, False], ids=["ready", "held"])
@pytest.mark.parametrize("debounce", [False, True])
def test_jobs_of_one_limit_pass_a_job_that_is_merged_into(store, begin, clock, is_first, debounce):
    def call(key):
        return job(unique=Unique(key, debounce=debounce), limits=ONE_AT_A_TIME)

    keys = ["a", "b", "c"] if is_first else ["b", "a", "c"]
    store.enqueue([call(key) for key in keys])
    transaction = begin()
    store.enqueue_within([call("a")], transaction)
    ran = [load(each.envelope).unique.key for each in drain(store)]
    assert [key for key in ran if key != "a"] == ["b", "c"]
    transaction.commit()
    assert [load(each.envelope).unique.key for each in drain(store)] == ["a"]


@pytest.mark.parametrize("queues", [("q",), ("q", "other")])
def test_lower_priorities_and_other_queues_pass_a_locked_job(store, begin, queues):
    store.enqueue([job(unique=Unique("a"), priority=5)])
    others = store.enqueue(
        [job(queue=queue, priority=level) for queue in queues for level in (5, 0)]
    )
    store.enqueue_within([job(unique=Unique("a"), priority=5)], begin())
    assert sorted(ids_of(drain(store, wanted(1, queues)))) == sorted(ids_of(others))


def test_a_merged_job_can_be_revoked_and_its_queue_purged(store, begin):
    merged, other = job(unique=Unique("a")), job()
    store.enqueue([merged, other])
    store.enqueue_within([job(unique=Unique("a"))], begin())
    assert store.purge("q") == 1
    assert store.revoke(ids_of([merged])) == [True]
    store.maintain()


def test_the_first_fair_job_of_a_line_blocks_no_other_key(store, begin):
    store.enqueue_within([job(fair=Fair("a"))], begin())
    other = begin()
    stored = store.enqueue_within([job(fair=Fair("b"))], other)
    other.commit()
    stored += store.enqueue([job(fair=Fair("c"))])
    assert ids_of(drain(store)) == ids_of(stored)


@pytest.mark.parametrize("fails", [False, True])
def test_a_dependency_ends_while_its_dependent_is_not_committed(store, begin, fails):
    parent = job()
    store.enqueue([parent])
    child, transaction = job(after=(Dependency(parent.envelope.id),)), begin()
    store.enqueue_within([child], transaction)
    (held,) = store.reserve(wanted())
    store.settle([DeadLetter(held, "error", FAILURE) if fails else Ack(held, RESULT)])
    transaction.commit()
    inputs = [each.inputs for each in drain(store)]
    assert inputs == ([] if fails else [{parent.envelope.id: RESULT}])
    assert state_of(store, child) == ("SKIPPED" if fails else "SUCCEEDED")


def test_the_dependents_of_a_dropped_job_are_skipped_after_the_commit(store, begin):
    oldest = job()
    child = job(after=(Dependency(oldest.envelope.id),))
    store.enqueue([oldest, child])
    transaction = begin()
    stored = store.enqueue_within([job(Capacity(1, "drop_oldest"))], transaction)
    assert store.revoke(ids_of(store.enqueue([job(queue="other")]))) == [True]
    transaction.commit()
    assert ids_of(drain(store)) == ids_of(stored)
    assert [state_of(store, each) for each in (oldest, child)] == ["FAILED", "SKIPPED"]


class Traffic:
    """Random calls, some of them in transactions that stay open."""

    QUEUES = ("q", "other", "bounded")

    def __init__(self, store, clock, begin, seed):
        self.store, self.clock, self.random = store, clock, random.Random(seed)
        self.transactions = {begin(): [] for _ in range(3)}
        self.committed = []  # job ids
        self.running = []

    def call(self, owner):
        """A job. Its idempotency key is of this owner; unique keys are shared by transactions."""
        pick = self.random.choice
        queue = pick(self.QUEUES)
        unique = f"{'own' if owner == 'none' else 'shared'}{pick('abc')}"
        fields = pick(
            [
                {},
                {"key": f"{owner}{pick('abc')}"},
                {"unique": Unique(unique)},
                {"unique": Unique(f"{unique}!", debounce=True), "eta": self.clock.now() + 1},
                {"after": tuple(map(Dependency, self.committed[-2:]))},
            ]
        )
        return job(
            Capacity(6, "drop_oldest") if queue == "bounded" else None,
            queue=queue,
            priority=pick([0, 0, 5]),
            limits=pick([(), (), ONE_AT_A_TIME, (Limit("rate", "r", 5, per=1.0),)]),
            fair=pick([None, None, Fair(pick("xy"))]),
            **fields,
        )

    def submit_within(self):
        number, transaction = self.random.choice(list(enumerate(self.transactions)))
        answers = self.store.enqueue_within([self.call(number)], transaction)
        self.transactions[transaction] += ids_of(answers)

    def end_transaction(self):
        transaction = self.random.choice(list(self.transactions))
        ids, self.transactions[transaction] = self.transactions[transaction], []
        if self.random.random() < 0.7:
            transaction.commit()
            self.committed += ids
        else:
            transaction.rollback()

    def submit(self):
        sealed = self.call("none")
        if not sealed.envelope.after and sealed.capacity is None:  # these may name a held job
            self.committed += ids_of(self.store.enqueue([sealed]))

    def work(self):
        pick = self.random.choice
        settlements = [
            pick(
                [
                    Ack(each),
                    Ack(each),
                    RetryLater(each, 0.5, FAILURE),
                    DeadLetter(each, "error", FAILURE),
                ]
            )
            for each in self.running
        ]
        self.running = self.store.exchange(
            settlements, wanted(pick([1, 3]), self.QUEUES)
        ).deliveries

    def maintain(self):
        self.clock.advance(0.4)
        self.store.maintain()

    def check_unrelated_jobs(self):
        """New jobs run, or are revoked, at once: behind the same limit and in the same lines."""
        self.store.settle([Ack(each) for each in self.running])
        self.running = []
        queue = self.random.choice(["q", "other"])
        new = [job(queue=queue, priority=-1), job(queue=queue, fair=Fair("z")), job(queue=queue)]
        new.append(job(queue=queue, limits=ONE_AT_A_TIME, key=new[0].envelope.id))
        self.store.enqueue(new)
        assert self.store.revoke(ids_of(new[2:3])) == [True]
        drain(self.store, wanted(2, self.QUEUES))
        assert [state_of(self.store, each) for each in new] == [
            "SUCCEEDED", "SUCCEEDED", "REVOKED", "SUCCEEDED",
        ]  # fmt: skip


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.extended) for n in range(2, 30))]
)
def test_unrelated_jobs_never_wait_for_random_open_transactions(store, clock, begin, seed):
    traffic = Traffic(store, clock, begin, seed)
    steps = {
        traffic.submit_within: 6,
        traffic.end_transaction: 1,
        traffic.submit: 3,
        traffic.work: 2,
        traffic.maintain: 1,
        traffic.check_unrelated_jobs: 1,
    }
    for step in traffic.random.choices(list(steps), list(steps.values()), k=300):
        try:
            step()
        except (QueueFull, IdempotencyConflict):
            assert step in (traffic.submit, traffic.submit_within)
    for transaction, ids in traffic.transactions.items():
        transaction.commit()
        traffic.committed += ids
    store.settle([Ack(each) for each in traffic.running])
    while (due_at := store.exchange((), wanted(0, Traffic.QUEUES)).next_due_at) or drain(
        store, wanted(5, Traffic.QUEUES)
    ):
        clock.advance(max(0.0, (due_at or 0) - clock.now()) + 0.001)
        drain(store, wanted(5, Traffic.QUEUES))
    assert None not in store.get(traffic.committed)
    assert [
        each for each in store.find(JobFilter(limit=10_000)) if each.state not in TERMINAL
    ] == []
    assert store.documents("taskmq:deferred") == []
