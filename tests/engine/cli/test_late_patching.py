"""An app module that applies gevent's patches, after the command has imported the engine."""

import subprocess
import sys

from tests.waiting import PATIENCE

APP = """
from gevent import monkey
monkey.patch_all()
from taskmq import App, Config

app = App(Config(transport="sqlite:///jobs.db"))

@app.task
def say():
    print("ran")

say.delay()
"""


def test_the_worker_runs_and_exits(tmp_path):
    (tmp_path / "patched.py").write_text(APP)
    command = ["taskmq", "worker", "-A", "patched:app", "-P", "gevent", "--until-idle"]
    output = subprocess.check_output(
        [sys.executable, "-m", *command], cwd=tmp_path, text=True, timeout=PATIENCE
    )
    assert output == "ran\n"
