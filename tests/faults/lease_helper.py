"""Have a worker's lease helper load its driver, which can take a busy machine a whole lease."""

import shlex
from pathlib import Path

from tests.waiting import PATIENCE, wait_for

from taskmq import App


def load_driver(app: App, folder: Path) -> None:
    """Stall the only worker until its helper has renewed a lease.

    The worker needs a task ``warm_up`` that runs a shell command while it holds the GIL.
    """
    stalled = folder / "stalled"
    name = shlex.quote(str(stalled))
    job = app.call("warm_up", f"touch {name}; while [ -e {name} ]; do sleep 0.1; done").submit()
    lease_ends = set()

    def is_renewed() -> bool:
        lease_ends.add(job.record.lease_until)
        return len(lease_ends) > 2  # the worker may have sent one renewal before it stalled

    wait_for(stalled.exists, "the stall")
    try:
        wait_for(is_renewed, "a renewal by the helper")
    finally:
        stalled.unlink()
    job.get(PATIENCE)
