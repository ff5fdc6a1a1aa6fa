"""The bounded pool of threads that async jobs borrow."""

import threading
from concurrent.futures import wait

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq.support.bounded_waits import long_wait
from taskmq.support.shared_threads import Borrower, SharedThreads

pytestmark = pytest.mark.unit


@pytest.fixture
def pool():
    made = SharedThreads("test-shared", 2)
    yield made
    wait(made.retire(), PATIENCE)


def live_threads():
    return sum(thread.name == "test-shared" for thread in threading.enumerate())


def refuse_threads(monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)


def test_calls_beyond_the_limit_wait_and_can_be_cancelled(pool):
    finish, ran = threading.Event(), []
    busy = [pool.submit(lambda: finish.wait(PATIENCE) and threading.get_ident()) for _ in range(5)]
    assert pool.submit(lambda: ran.append("cancelled")).cancel()
    last = pool.submit(threading.get_ident)
    finish.set()
    assert (len({each.result(PATIENCE) for each in [*busy, last]}), ran) == (2, [])


def test_ordered_calls_of_a_job_use_one_thread_at_a_time(pool):
    job, finish, order = Borrower(), threading.Event(), []
    pool.submit_in_order(lambda: order.append(finish.wait(PATIENCE) and 1), job)
    second = pool.submit_in_order(lambda: order.append(2), job)
    pool.submit(finish.set, job)
    second.result(PATIENCE)
    assert order == [1, 2]


def test_threads_in_a_long_wait_are_replaced_until_it_ends(pool):
    meeting = threading.Barrier(5, timeout=PATIENCE)

    def meet():
        with long_wait():
            return meeting.wait()

    calls = [pool.submit(meet) for _ in range(5)]
    assert sorted(each.result(PATIENCE) for each in calls) == [0, 1, 2, 3, 4]
    wait_for(lambda: live_threads() <= 2)


def test_a_busy_thread_retires_after_its_call(pool):
    finish = threading.Event()
    call = pool.submit(lambda: finish.wait(PATIENCE), Borrower())
    assert pool.retire() == []
    finish.set()
    assert call.result(PATIENCE)
    wait_for(lambda: not live_threads())


def test_calls_wait_for_the_existing_threads_if_no_thread_can_start(pool, monkeypatch):
    finish = threading.Event()
    first = pool.submit(lambda: finish.wait(PATIENCE) and threading.get_ident())
    refuse_threads(monkeypatch)
    second = pool.submit(threading.get_ident)
    finish.set()
    assert first.result(PATIENCE) == second.result(PATIENCE)


def test_a_call_fails_if_the_first_thread_cannot_start(pool, monkeypatch):
    job = Borrower()
    with monkeypatch.context() as patch:
        refuse_threads(patch)
        with pytest.raises(RuntimeError, match="can't start new thread"):
            pool.submit_in_order(int, job)
    assert pool.submit_in_order(int, job).result(PATIENCE) == 0
