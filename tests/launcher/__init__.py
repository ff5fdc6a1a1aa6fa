"""Start the programs and workers of tests.

    def test_stops(launcher):
        launcher.write(SOURCE)
        worker = launcher.python("-m", "taskmq", "worker", "-A", "proj")
        worker.wait_for(" ready: ")
        assert worker.stop() == 0

A Python program is forked from a process that has imported the product already, unless that could
change what the program does (see `forks.py`) or the test has the marker ``real_start``.
"""

from .launcher import Launcher
from .process import Process, run_command

__all__ = ["Launcher", "Process", "run_command"]
