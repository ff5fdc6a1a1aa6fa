"""The example runs with a real worker process."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.waiting import PATIENCE

EXAMPLE = Path(__file__).parents[3] / "examples" / "outbox" / "shop.py"


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_the_example_runs_only_the_committed_job(redis_url, tmp_path, pool):
    shutil.copy(EXAMPLE, tmp_path)
    place = {"cwd": tmp_path, "env": {**os.environ, "REDIS_URL": redis_url}}
    command = [sys.executable, "-m", "taskmq", "worker", "--app", "shop:app", "--pool", pool]
    with subprocess.Popen(command, **place) as worker:
        try:
            output = subprocess.check_output([sys.executable, "shop.py"], timeout=PATIENCE, **place)
        finally:
            worker.terminate()
    assert output == b"order 2 is confirmed\nthe job of order 1 is UNKNOWN\n"
    assert worker.returncode == 0
