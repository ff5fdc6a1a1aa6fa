"""A Litestar application whose task uses a dependency and reports its progress."""

import asyncio
from collections.abc import Generator
from pathlib import Path
from typing import Any, TextIO

from litestar import Litestar, Response, get, post
from litestar.datastructures import State
from litestar.exceptions import NotFoundException
from litestar.params import FromPath

from taskmq import INJECTED, App, current_task
from taskmq.integrations.litestar import QueueHealth, QueuePlugin

queue = App()
plugin = QueuePlugin(queue)


def create_folder(app: Litestar) -> None:
    app.state.folder = Path("reports")
    app.state.folder.mkdir(exist_ok=True)


def open_report(state: State) -> Generator[TextIO, None, None]:
    with (state.folder / f"{current_task().id}.txt").open("w") as file:
        yield file


@queue.task(queue="high")
async def write_report(pages: int, *, report_file: TextIO = INJECTED) -> str:
    for page in range(1, pages + 1):
        await asyncio.sleep(0.1)
        report_file.write(f"page {page}\n")
        await current_task().aprogress("WRITING", {"page": page, "pages": pages})
    return f"{pages} pages"


@post("/reports/{pages:int}")
async def create_report(pages: FromPath[int]) -> dict[str, str]:
    return {"job": (await write_report.adelay(pages)).id}


@get("/jobs/{job_id:str}", sync_to_thread=True)
def show_job(job_id: FromPath[str]) -> dict[str, Any]:
    job = queue.result(job_id)
    if job.record is None:
        raise NotFoundException("no such job")
    state, progress = job.state.name, job.progress
    return {
        "state": state,
        "progress": progress and progress.meta,
        "result": job.get() if state == "SUCCEEDED" else None,
    }


@get("/health")
async def health() -> Response[QueueHealth]:
    report = await plugin.health()
    return Response(report, status_code=200 if report.healthy else 503)


app = Litestar(
    [create_report, show_job, health],
    dependencies={"report_file": open_report},
    on_startup=[create_folder],
    plugins=[plugin],
)
