"""The app of the soak test. ``SOAK_SKEW`` moves this process's wall clock by so many seconds."""

import ctypes
import os
import time

from taskmq import App, Config, Retry, current_task
from taskmq.errors import RejectJob

_real_time, _skew = time.time, float(os.environ.get("SOAK_SKEW", "0"))
time.time = lambda: _real_time() + _skew

app = App(Config.from_env(lease=6, heartbeat_interval=2, result_ttl=30, dead_letter_ttl=30))


@app.task(name="work", max_deliveries=50, retry=Retry(max_attempts=3, backoff="fixed", base=0.1))
def work(number, kind, padding):
    if kind == "flaky" and current_task().attempt == 1:
        raise ConnectionError("once")
    if kind == "slow":
        time.sleep(8)
    if kind == "gil":
        ctypes.PyDLL(None).sleep(1)
    with open(os.environ["SOAK_LEDGER"], "a") as ledger:  # noqa: PTH123
        ledger.write(f"{number}\n")
    if kind == "reject":
        raise RejectJob(ValueError("\0\ud800"))
    return object() if kind == "garble" else padding
