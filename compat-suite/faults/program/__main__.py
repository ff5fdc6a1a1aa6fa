"""Run the callers of some workloads, each in its own process.

python -m faults.program WORKLOAD...
"""

import multiprocessing
import signal
import sys

from swap.project.shop.events import record

from faults.workloads import WORKLOADS

from .caller import Caller
from .tasks import app


def run(name: str) -> None:
    WORKLOADS[name].script(Caller(name))
    record("done", name)
    signal.pause()  # keep the connections open, as a web process does


if __name__ == "__main__":
    app.finalize()
    for name in sys.argv[1:]:
        multiprocessing.get_context("fork").Process(target=run, args=(name,)).start()
