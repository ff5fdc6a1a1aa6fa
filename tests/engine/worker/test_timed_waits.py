"""Timed waits keep their timeout when a signal handler runs past it."""

import signal
import threading
import time

import pytest
from tests.waiting import PATIENCE

from taskmq.transports._tokens import TokenListener
from taskmq.worker.inbox import Inbox

pytestmark = pytest.mark.unit

TIMEOUT = 0.1


@pytest.fixture
def interrupt():
    """Runs a slow handler during a wait, and ends a wait that has become endless."""
    main = threading.get_ident()
    earlier = signal.signal(signal.SIGUSR1, lambda *_: time.sleep(TIMEOUT))
    timers = []

    def start(waiter):
        timers.append(threading.Timer(TIMEOUT / 2, signal.pthread_kill, [main, signal.SIGUSR1]))
        timers.append(threading.Timer(PATIENCE, waiter.wake))
        for timer in timers:
            timer.start()

    yield start
    for timer in timers:
        timer.cancel()
        timer.join()
    signal.signal(signal.SIGUSR1, earlier)


@pytest.mark.parametrize("make", [Inbox, TokenListener])
def test_a_slow_handler_does_not_make_a_wait_endless(make, interrupt):
    waiter = make()
    interrupt(waiter)
    assert not waiter.wait(TIMEOUT)
