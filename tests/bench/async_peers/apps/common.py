"""The settings of a run, and the job. Workers import it, so its imports count as their memory."""

import asyncio
import mmap
import os

CONTESTANT = os.environ["BENCH_CONTESTANT"]
STORE_URL = os.environ["BENCH_STORE_URL"]
STORES_RESULTS = bool(os.environ["BENCH_STORES_RESULTS"])
CONCURRENCY = int(os.environ.get("BENCH_CONCURRENCY", "1"))
RESULT_TIMEOUT = 30
NEVER, ONCE, REPEATEDLY = range(3)

executions = mmap.mmap(os.open(os.environ["BENCH_EXECUTIONS"], os.O_RDWR), 0)
"""How often each job has run, by its number. A write to a file would release the GIL."""


def plain_job(number: int, pause: float) -> int:
    executions[number] = REPEATEDLY if executions[number] else ONCE
    return number


async def async_job(number: int, pause: float) -> int:
    if pause > 0:
        await asyncio.sleep(pause)
    return plain_job(number, pause)
