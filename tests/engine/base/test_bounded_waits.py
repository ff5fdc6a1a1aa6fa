"""Waits that give up."""

import subprocess
import sys
import threading

import pytest
from tests.waiting import PATIENCE

from taskmq.base.threads.bounded_waits import Wakeup, call_or_abandon, reap


def test_a_call_that_hangs_is_abandoned_with_a_warning(caplog):
    never = threading.Event()
    assert not call_or_abandon(never.wait, 0.01, "closing")
    assert "closing did not finish in 0.01 s" in caplog.text
    never.set()
    assert call_or_abandon(never.wait, PATIENCE, "closing")


def test_the_error_of_a_call_reaches_the_caller():
    with pytest.raises(ZeroDivisionError):
        call_or_abandon(lambda: 1 / 0, PATIENCE, "dividing")


def test_reaping_gives_up_on_a_process_that_does_not_exit():
    command = [sys.executable, "-S", "-c", "import sys; sys.stdin.read(); sys.exit(3)"]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as child:
        assert reap(child.pid, 0.01) is None
        child.stdin.close()
        assert reap(child.pid, PATIENCE) == 3


def test_a_wakeup_is_kept_until_it_is_taken_or_cleared():
    wakeup = Wakeup()
    wakeup.set(), wakeup.set()
    assert wakeup.is_set()
    assert (wakeup.take(None), wakeup.take(0), wakeup.take(-1)) == (True, False, False)
    wakeup.set(), wakeup.clear(), wakeup.clear()
    assert not wakeup.is_set()


def test_waiting_leaves_a_wakeup_set():
    wakeup = Wakeup()
    assert not wakeup.wait(0)
    wakeup.set()
    assert (wakeup.wait(0), wakeup.wait(None), wakeup.is_set()) == (True, True, True)
