"""A FastAPI application whose task uses a dependency and reports its progress."""

import asyncio
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Any, TextIO

from fastapi import Depends, FastAPI, HTTPException
from starlette.datastructures import State

from taskmq import INJECTED, App, Config, current_task
from taskmq.integrations.fastapi import lifespan_state, setup_taskmq

queue = App(Config.from_env(pool="asyncio"))


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, Path]]:
    folder = Path("reports")
    await asyncio.to_thread(folder.mkdir, exist_ok=True)
    yield {"folder": folder}


def open_report(state: Annotated[State, Depends(lifespan_state)]) -> Iterator[TextIO]:
    with (state.folder / f"{current_task().id}.txt").open("w") as file:
        yield file


@queue.task
async def write_report(pages: int, file: Annotated[TextIO, Depends(open_report)] = INJECTED) -> str:
    for page in range(1, pages + 1):
        await asyncio.sleep(0.1)
        file.write(f"page {page}\n")
        await current_task().aprogress("WRITING", {"page": page, "pages": pages})
    return f"{pages} pages"


app = FastAPI(lifespan=lifespan)
setup_taskmq(app, queue, run_worker=os.environ.get("RUN_WORKER") == "1")


@app.post("/reports/{pages}")
async def create_report(pages: int) -> dict[str, str]:
    return {"job": (await write_report.adelay(pages)).id}


@app.get("/jobs/{job_id}")
def show_job(job_id: str) -> dict[str, Any]:
    job = queue.result(job_id)
    if job.record is None:
        raise HTTPException(404, "no such job")
    state, progress = job.state.name, job.progress
    result = job.get() if state == "SUCCEEDED" else None
    return {"state": state, "progress": progress and progress.meta, "result": result}
