"""Which failing exits the swap rehearsal accepts when it stops a process."""

import os
import sys

import pytest
from compat.problems import Problem
from swap.process import Process

PROGRAM = """
import signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit("error on stop"))
print("error on start", flush=True)
open(sys.argv[1], "w").close()
while True:
    time.sleep(0.1)
"""


@pytest.fixture
def process(tmp_path):
    ready = tmp_path / "ready"
    os.mkfifo(ready)
    process = Process([sys.executable, "-c", PROGRAM, ready], {}, tmp_path, tmp_path / "beat.log")
    ready.read_text()
    yield process
    process.kill()


def test_an_accepted_error_during_the_stop_is_no_problem(process):
    process.stop("error on stop")
    assert process.wait() == 1


@pytest.mark.parametrize("accepted_error", [None, "another error", "error on start"])
def test_any_other_failing_exit_is_a_problem(process, accepted_error):
    with pytest.raises(Problem, match="beat exited with status 1"):
        process.stop(accepted_error)
