import time
from typing import Any

from flask import Blueprint, Flask, abort, current_app

import taskmq
from taskmq.integrations.flask import TaskMQ

jobs = TaskMQ()
views = Blueprint("reports", __name__)


def create_app() -> Flask:
    app = Flask(__name__)
    app.config.update(TASKMQ_TRANSPORT="sqlite:///jobs.db", SECONDS_PER_PAGE=0.2)
    app.config.from_prefixed_env()
    jobs.init_app(app)
    app.register_blueprint(views)
    return app


@jobs.task
def render_report(pages: int) -> str:
    for page in range(1, pages + 1):
        time.sleep(current_app.config["SECONDS_PER_PAGE"])  # stands for the real work
        taskmq.current_task().progress("RENDERING", {"page": page, "pages": pages})
    return f"{pages} pages"


@views.post("/reports/<int:pages>")
def create_report(pages: int) -> tuple[dict[str, str], int]:
    return {"job": render_report.delay(pages).id}, 202


@views.get("/jobs/<job_id>")
def job_status(job_id: str) -> dict[str, Any]:
    job = jobs.result(job_id)
    state, progress = job.state, job.progress
    if state == "UNKNOWN":
        abort(404)
    return {
        "state": state,
        "progress": progress and progress.meta,
        "result": job.get() if state == "SUCCEEDED" else None,
    }
