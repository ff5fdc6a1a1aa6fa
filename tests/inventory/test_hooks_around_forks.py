"""Signals around the start and the end of a prefork child."""

import pytest


@pytest.mark.shows("signal:worker_process_init")
def test_process_init_runs_in_the_child(deploy):
    site = deploy("""
        @signals.worker_process_init.connect
        def started(**_):
            note("init", os.getpid())
    """)
    site.worker()
    site.client("block.delay()")
    assert site.notes("gate", 1) == site.notes("init", 1)
