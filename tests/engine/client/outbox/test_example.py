"""The example runs with a real worker process."""

import shutil
from pathlib import Path

import pytest

EXAMPLE = Path(__file__).parents[4] / "examples" / "outbox" / "shop.py"


@pytest.mark.parametrize("pool", ["threads", "processes"])
def test_the_example_runs_only_the_committed_job(redis_url, launcher, pool):
    shutil.copy(EXAMPLE, launcher.folder)
    launcher.environment["REDIS_URL"] = redis_url
    worker = launcher.python("-m", "taskmq", "worker", "--app", "shop:app", "--pool", pool)
    output = launcher.run_python("shop.py", check=True).stdout
    assert output == "order 2 is confirmed\nthe job of order 1 is UNKNOWN\n"
    assert worker.stop() == 0
