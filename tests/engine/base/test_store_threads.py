"""The bounded pool of threads for taskmq's own blocking calls."""

import threading

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq.base.threads.bounded_waits import long_wait
from taskmq.base.threads.store_threads import BoundedThreads

pytestmark = pytest.mark.unit


@pytest.fixture
def pool():
    made = BoundedThreads(2)
    yield made
    made.limit = 0  # each thread ends, and wakes the next
    made.submit(int)


def refuse_threads(monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)


def test_calls_beyond_the_limit_wait_and_can_be_cancelled(pool):
    finish, ran = threading.Event(), []
    busy = [pool.submit(lambda: finish.wait(PATIENCE) and threading.get_ident()) for _ in range(5)]
    assert pool.submit(lambda: ran.append("cancelled")).cancel()
    last = pool.submit(threading.get_ident)
    wait_for(lambda: busy[0].running() and busy[1].running())
    finish.set()
    assert (len({each.result(PATIENCE) for each in [*busy, last]}), ran) == (2, [])


def test_threads_in_a_long_wait_are_replaced_until_it_ends(pool):
    meeting = threading.Barrier(5, timeout=PATIENCE)

    def meet():
        with long_wait(), long_wait():
            meeting.wait()
            return threading.current_thread()

    calls = [pool.submit(meet) for _ in range(5)]
    threads = [each.result(PATIENCE) for each in calls]
    wait_for(lambda: sum(thread.is_alive() for thread in threads) == 2)


def test_calls_wait_for_the_existing_threads_if_no_thread_can_start(pool, monkeypatch):
    finish = threading.Event()
    first = pool.submit(lambda: finish.wait(PATIENCE) and threading.get_ident())
    refuse_threads(monkeypatch)
    second = pool.submit(threading.get_ident)
    finish.set()
    assert first.result(PATIENCE) == second.result(PATIENCE)


def test_a_call_fails_if_the_first_thread_cannot_start(pool, monkeypatch):
    with monkeypatch.context() as patch:
        refuse_threads(patch)
        with pytest.raises(RuntimeError, match="can't start new thread"):
            pool.submit(int)
    assert pool.submit(int).result(PATIENCE) == 0
