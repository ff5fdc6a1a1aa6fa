"""A wait for a connection keeps its timeout through signals."""

import signal
import threading
import time

import pytest

from taskmq.errors import TransportBusy
from taskmq.transports.postgres.options import parse
from taskmq.transports.postgres.pool import GROW_AFTER, Pool

pytestmark = pytest.mark.unit


def test_a_handler_that_outlasts_a_pause_does_not_make_the_wait_endless():
    pool = Pool(parse("postgresql://127.0.0.1:1/shop?connections=1&timeout=0.3"))
    pool._size = 1  # its only connection is in use
    main, finished = threading.get_ident(), threading.Event()

    def interrupt():
        while not finished.wait(10 * GROW_AFTER):
            signal.pthread_kill(main, signal.SIGUSR1)

    earlier = signal.signal(signal.SIGUSR1, lambda *_: time.sleep(2 * GROW_AFTER))
    sender = threading.Thread(target=interrupt)
    sender.start()
    try:
        with pytest.raises(TransportBusy, match="all 1 connections were in use"):
            pool.take(pytest.fail)
    finally:
        finished.set()
        sender.join()
        signal.signal(signal.SIGUSR1, earlier)
        pool.close()
