"""Threads that find the allowed requests under way share the next one."""

import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq.base.deadlines import left, within
from taskmq.base.threads import group_commit
from taskmq.base.threads.group_commit import GroupCommit


class Server:
    """Doubles numbers. The first call and the first group last until `finish`."""

    def __init__(self, pool):
        self.pool, self.commit = pool, GroupCommit(1, 10 * PATIENCE)
        self.groups, self.may_answer = [], threading.Event()

    def together(self, values):
        self.groups.append(list(values))
        assert self.may_answer.wait(PATIENCE)
        if "crash" in values:
            raise KeyError(values)
        return [ValueError(each) if each == "bad" else 2 * each for each in values]

    def call(self, value):
        with self.commit as is_alone:
            return self.together([value])[0] if is_alone else self.commit.join(value, self.together)

    def occupy(self):
        calls = []
        for count in 1, 2:
            calls.append(self.pool.submit(self.call, 0))
            wait_for(lambda count=count: len(self.groups) == count, "a request")
        return calls

    def queue(self, *values):
        before = len(self.commit._queued)
        calls = [self.pool.submit(self.call, value) for value in values]
        wait_for(lambda: len(self.commit._queued) == before + len(values), "queued requests")
        return calls


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(group_commit, "TOLERANCE", PATIENCE)
    with ThreadPoolExecutor(16) as pool:
        yield (made := Server(pool))
        made.may_answer.set()


def test_a_lone_caller_sends_its_own_request(server):
    for _ in range(2):
        with server.commit as is_alone:
            assert is_alone


def test_queued_callers_share_a_request_and_get_their_own_outcomes(server):
    server.occupy()
    *good, bad = server.queue(1, 2, 3, "bad")
    server.may_answer.set()
    assert [each.result(PATIENCE) for each in good] == [2, 4, 6]
    assert isinstance(bad.exception(PATIENCE), ValueError)
    assert list(map(len, server.groups)) == [1, 1, 4]
    wait_for(lambda: not server.commit._has_sender, "the end of the sender thread")


def test_a_failed_group_is_left_to_its_callers_and_later_ones_are_served(server):
    server.occupy()
    calls = server.queue(1, "crash")
    server.may_answer.set()
    assert [each.result(PATIENCE) for each in calls] == [None, None]
    assert server.call(4) == 8


def test_a_caller_behind_a_stuck_group_goes_on_alone(server):
    server.occupy()
    with within(0.02):
        assert server.call(1) is None
    assert server.commit._queued == []


def test_a_short_deadline_does_not_become_that_of_other_callers(server):
    def seconds_left(values):
        return [left(float("inf"))] * len(values)

    def call(seconds):
        with within(seconds):
            return server.commit.join(0, seconds_left)

    server.occupy()
    calls = [server.pool.submit(call, seconds) for seconds in (2 * PATIENCE, 8 * PATIENCE)]
    wait_for(lambda: len(server.commit._queued) == 2, "queued requests")
    server.may_answer.set()
    short, long = (each.result(PATIENCE) for each in calls)
    assert short <= 2 * PATIENCE < 6 * PATIENCE < long


def test_a_nested_call_does_not_wait_for_the_call_that_it_has_paused(server):
    with server.commit:
        assert server.call(2) is None


def test_without_a_thread_the_caller_sends_alone(server, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    server.pool.submit(server.call, 0)
    wait_for(lambda: server.groups, "a request")
    monkeypatch.setattr(group_commit.SupervisedThread, "start", refuse)
    assert server.call(1) is None


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_forked_child_inherits_no_request(server):
    server.occupy()
    server.queue(1)
    if not (child := os.fork()):
        with server.commit as is_alone:
            os._exit(7 if is_alone else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


GREENLETS = """
import faulthandler, time
from taskmq.base.threads.group_commit import GroupCommit
commit = GroupCommit(1, 60)
from gevent import monkey, pool
monkey.patch_all()
faulthandler.dump_traceback_later(60, exit=True)
def send(values):
    time.sleep(0.001)
    return values
def call(value):
    with commit as is_alone:
        return send([value])[0] if is_alone else commit.join(value, send)
for pause in 0, 0.01, 0.1:
    time.sleep(pause)
    assert pool.Pool().map(call, range(20)) == list(range(20))
"""


def test_greenlets_can_share_one_that_was_made_before_the_patch():
    subprocess.run([sys.executable, "-c", GREENLETS], check=True)
