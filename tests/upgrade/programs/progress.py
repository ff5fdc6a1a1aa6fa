"""``progress.py write URL`` runs a job that reports progress; ``drain`` reads the report."""

import sys

from taskmq import App, Config, current_task
from taskmq.worker import Worker

app = App(Config(transport=sys.argv[2]))


@app.task(name="upload")
def upload() -> None:
    current_task().progress("UPLOADING", {"done": 2})


def write():
    upload.call().options(id="upload").submit()
    Worker(app).run_until_idle(60)


def drain():
    report = app.result("upload").progress
    assert (report.state, report.meta, report.attempt) == ("UPLOADING", {"done": 2}, 1)
    app.result("upload").forget()
    assert app.result("upload").progress is None


with app:
    {"write": write, "drain": drain}[sys.argv[1]]()
