"""When a system test may start."""

import subprocess
import sys
from contextlib import ExitStack

import psutil
import pytest
from tests.throttle import Throttle

pytestmark = pytest.mark.unit


def must_not_sample():
    raise AssertionError("a free slot needs no idle CPU")


def test_each_slot_admits_a_test_on_a_busy_machine(tmp_path):
    first, second = (Throttle(tmp_path, 2, must_not_sample) for _ in range(2))
    with first.admitted(), second.admitted(), pytest.raises(AssertionError, match="free slot"):
        Throttle(tmp_path, 2, must_not_sample).admitted().__enter__()


def test_a_further_test_waits_for_idle_cpu_time(tmp_path):
    samples = [True, False, False]
    with Throttle(tmp_path, 1).admitted(), Throttle(tmp_path, 1, samples.pop).admitted():
        assert not samples


def test_a_waiting_test_takes_the_slot_of_one_that_ends(tmp_path):
    """The machine may never be idle."""
    with ExitStack() as running:
        running.enter_context(Throttle(tmp_path, 1).admitted())
        samples = []

        def has_idle_cpu():
            samples.append(False)
            running.close()
            return False

        with Throttle(tmp_path, 1, has_idle_cpu).admitted():
            assert samples == [False]


def test_a_process_that_outlives_its_test_keeps_no_slot(tmp_path):
    with Throttle(tmp_path, 1).admitted():
        inherited = [file.fd for file in psutil.Process().open_files()]  # as after a fork
        command = [sys.executable, "-S", "-c", "input()"]
        child = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=inherited)
    with child, Throttle(tmp_path, 1, must_not_sample).admitted():
        assert child.poll() is None
        child.communicate(b"\n")
