"""Tasks for either framework, with every outcome. Events go to the file `events`."""

import asyncio
import os
import time
from contextlib import asynccontextmanager
from pathlib import Path

from taskmq import INJECTED, App, Config, SoftTimeLimit, current_task

app = App(Config.from_env())
loops = []


def record(text):
    with Path("events").open("a") as file:
        print(text, file=file)


@asynccontextmanager
async def lifespan(web):
    if os.environ.get("FAIL_STARTUP"):
        raise OSError("the database is down")
    loops.append(asyncio.get_running_loop())
    task = asyncio.current_task()
    record("startup")
    yield
    assert asyncio.current_task() is task
    record("shutdown")


def provide_file():
    job, outcome = current_task().id, "unfinished"
    try:
        yield "file"
        outcome = "ok"
    except BaseException as error:
        outcome = type(error).__name__
        raise
    finally:
        record(f"{job} file closed: {outcome}")


async def provide_session():
    assert loops == [asyncio.get_running_loop()]
    job, outcome, task = current_task().id, "unfinished", asyncio.current_task()
    try:
        yield "session"
        outcome = "ok"
    except BaseException as error:
        outcome = type(error).__name__  # Swallowed: the job must still fail.
    finally:
        await asyncio.sleep(0)
        assert asyncio.current_task() is task or outcome == "ok"
        record(f"{job} session closed: {outcome}")


def step(mode):
    """Whether the task is done. Threads are not interrupted, so it checks for itself there."""
    job = current_task()
    if mode == "fail":
        raise ValueError("boom")
    if not os.environ.get("INTERRUPTS") and (job.remaining() or 1) < 0:
        raise SoftTimeLimit("time is up")
    return mode == "succeed"


def declare(file_default=INJECTED, session_default=INJECTED):
    @app.task(name="plain")
    def plain(mode, file=file_default, session=session_default):
        record(f"{current_task().id} started")
        while not step(mode):
            current_task().check_cancelled()
            time.sleep(0.01)
        return [file, session]

    async def coroutine(mode, file=file_default, session=session_default):
        record(f"{current_task().id} started")
        if not step(mode):
            await asyncio.Event().wait()
        return [file, session]

    if app.config.pool == "asyncio":
        app.task(name="coroutine")(coroutine)
